#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| rondo_decoders::run(rondo_decoders::json_patch, bytes));
