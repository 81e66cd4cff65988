#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| rondo_decoders::run(rondo_decoders::http_body, bytes));
