//! What each format gives, and what is refused. `tests/tests/cli/imports.rs` stores such files in a node.

use std::fs::File;
use std::io::{Cursor, Read, Write};
use std::time::Duration;

use clap::Parser;

use super::arguments::ReadOptions;
use super::*;

#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    read: ReadOptions,
}

fn over(source: impl Read + Send + 'static, flags: &str) -> Lines {
    Lines::open("f", source, Flags::parse_from(format!("load {flags}").split_whitespace()).read).unwrap()
}

fn lines(text: impl AsRef<[u8]>, flags: &str) -> Lines {
    over(Cursor::new(text.as_ref().to_vec()), flags)
}

/// Returns `KEY=JSON` for each value, and `KEY=FIELDS}` for each operation in the default bucket.
#[track_caller]
fn read(text: impl AsRef<[u8]>, flags: &str) -> Vec<String> {
    let shown = |record: record::Record| {
        let start = format!(r#"{{"op":"put","bucket":"default","key":{},"#, json!(record.key));
        format!("{}={}", record.key, String::from_utf8_lossy(&record.value).trim_start_matches(&start))
    };
    lines(text, flags).map(Result::unwrap).map(shown).collect()
}

/// There must be one cause, with this part.
#[track_caller]
fn refused(text: impl AsRef<[u8]>, flags: &str, part: &str) {
    let failure = lines(text, flags).check().expect_err(part);
    let causes: Vec<_> = failure.message().lines().filter(|line| line.starts_with("f:")).collect();
    assert!(causes.len() == 1 && causes[0].contains(part), "{part:?} is not the cause in {causes:?}");
}

#[track_caller]
fn incomplete(text: &str, flags: &str) -> String {
    let mut lines = lines(text, flags);
    lines.check().unwrap();
    lines.incomplete().unwrap_or_default()
}

#[test]
fn a_value_is_the_text_that_stands_there() {
    let [one, other] =
        [r#"{"key":"a\u00e9/b","value":{"z": 1.0,  "a":"\u00e9"}}"#, "{ \"Value\" : null ,\n \"KEY\" : 17 }"];
    for text in [format!("{one}\n\n{other}"), format!("\u{feff}{one}\r\n\u{feff}{other}"), format!(" [{one},{other}]")]
    {
        assert_eq!(read(&text, ""), [r#"aé/b={"z": 1.0,  "a":"\u00e9"}"#, "17=null"]);
        assert_eq!(lines(&text, "").check().unwrap(), Totals { records: 2, bytes: 29 });
    }
    let order = r#"{"id":1,"Items":[{"n":2}]}"#;
    assert_eq!(read(order, "--key id"), [format!("1={order}")], "no envelope of DynamoDB");
    assert_eq!(read(order, "--key id --value items"), [r#"1=[{"n":2}]"#]);
}

#[test]
fn a_line_of_a_dump_is_sent_as_it_stands_but_for_its_bucket() {
    let line = r#"{"op":"put","bucket":"b","key":"k\n","value":{"x": 1.0},"expires":null}"#;
    assert_eq!(read(line, ""), [format!("k\n={line}")]);
    assert_eq!(read(line, "--bucket default"), ["k\n=\"value\":{\"x\": 1.0},\"expires\":null}"]);
    let line = r#"{"op":"put","bucket":"b","key":"k","siblings":[{"text":"a\n"},{"base64":"/w==","meta":{}}]}"#;
    assert_eq!((read(line, ""), lines(line, "").check().unwrap().bytes), (vec![format!("k={line}")], 3));
}

#[test]
fn numbers_in_a_key_are_padded_or_refused() {
    let keys = |text: &str, flags| Vec::from_iter(lines(text, flags).map(|record| record.unwrap().key));
    assert_eq!(keys("c,id\nann,9\nann,010\nann,1.5\n", "--key c,id --pad ID=3"), ["ann/009", "ann/010", "ann/001.5"]);
    assert_eq!(keys(r#"{"a":{"n":7},"b":"8"}"#, "--key /a/n,b --pad /a/n=2,b=3"), ["07/008"]);
    assert_eq!(keys(r#"{"Item":{"c":{"S":"ann"},"n":{"N":"7"}}}"#, "--key c,n --pad n=2"), ["ann/07"]);
    for (cell, part) in [("1000", "more than 3"), ("-1", "sign"), ("1e2", "only digits"), ("", "not a number")] {
        refused(format!("c,id\nann,{cell}\n"), "--key c,id --pad id=3", part);
    }
    assert_eq!(keys("c,id\nann,9.0\nbob,10.00\n", "--key id,c --pad id=3"), ["009/ann", "010/bob"]);
    assert_eq!(keys(r#"{"n":100.50}"#, "--key n --pad n=4"), ["0100.5"]);
    assert_eq!(keys("c;id\na;1.234\na;1,5\n", "--key c,id --pad id=4 --decimal comma"), ["a/1234", "a/0001.5"]);
    refused("c;id\nann;1.234\n", "--key c,id --pad id=6", "--decimal");
    refused("c,id\nann,1.5\n", "--key id,c --pad id=3", "fraction");
    refused("c,id\nann,1\n", "--key c --pad id=3", "not among the parts");
    refused("c,id\nann,1\n", "--key c,id --pad id=3,id=4", "two widths");
}

#[test]
fn a_sort_key_that_loses_its_order_gets_a_note() {
    let notes = |ids: [&str; 2], flags| {
        let mut lines = lines(ids.map(|id| format!(r#"{{"c":"ann","id":{id}}}"#)).concat(), flags);
        lines.check().unwrap();
        lines.interpretation().notes.concat()
    };
    assert!(notes(["9", "10"], "--key c,id").ends_with("add --pad 'id=10'"));
    assert!(notes(["-1", "-2"], "--key c,id").contains("negative"));
    assert_eq!(notes(["9", "10"], "--key c,id --pad id=2"), "");
    assert_eq!(notes(["9", "10"], "--key id,c"), "", "no sort key");
    assert_eq!(notes(["11", "10.5"], "--key c,id"), "", "the same width");
    assert_eq!(notes(["9", r#""9b""#], "--key c,id"), "", "no numbers");
}

#[test]
fn a_hit_is_loaded_without_its_version() {
    let hit = r#"{"op":"put","bucket":"default","key":"k","text":"a","etag":"a-1","context":"AQ"}"#;
    assert_eq!([read(hit, ""), read(hit, "--format dump")], [[r#"k="text":"a"}"#]; 2]);
    refused(hit.replace(r#""etag":"a-1","#, ""), "", "unknown field `context`");
}

#[test]
fn a_bad_record_is_named_with_what_is_wrong() {
    for (fields, part) in [
        (r#""op":"delete""#, "only put"),
        (r#""op":"put""#, "missing field `value`"),
        (r#""text":"x","value":1"#, "one of value, text, base64"),
        (r#""siblings":[{}]"#, "one of value, text, base64"),
        (r#""text":"12345678901""#, "the value is 11 bytes: the limit is 10"),
        (r#""value":12345678901"#, "the value is 11 bytes: the limit is 10"),
        (r#""base64":"?""#, "base64: "),
        (r#""text":"x","expires":"soon""#, "expires: \"soon\""),
        (r#""text":"x","expires":"9000-01-01T00:00:00Z""#, "expires"),
        (r#""text":"x","meta":{"flags":0}"#, "meta"),
        (r#""text":"x","content_type":"a\nb""#, "content_type"),
        (r#""value":1,"end":true"#, "unknown field `end`"),
        (r#""value":"dark","flags":0"#, "unknown field `flags`"),
        (r#""value":1,"Key":"b""#, "duplicate field `Key`"),
    ] {
        refused(format!(r#"{{"key":"k",{fields}}}"#), "--value-bytes-max 10", part);
    }
    refused(r#"{"value":1}"#, "", "missing field `key`");
    refused(r#"{"key":1.0,"value":1}"#, "", "a string or an integer");
    refused(r#"{"key":"","value":1}"#, "", "the key is empty");
    refused(r#"{"key":"a","value":1} x"#, "", "not JSON");
    refused(r#"[{"key":"a","value":1},{"key":"b"}]"#, "", "(record 2)");
    refused(r#"["ann","bob"]"#, "", "not a record");
    refused(r#"{"error":{"title":"x"}}"#, "", "the dump failed here");
    refused(b"{\"key\":\"\xff\"}", "", "f:1: not UTF-8");
    refused("\u{feff}\r\n", "", "the file is empty");
}

#[test]
fn every_bad_line_is_counted_and_the_first_causes_are_named() {
    let text: String = (0..50).map(|number| format!("{{\"f{}\":1}}\n", number / 2)).collect();
    let failure = lines(text, "").check().unwrap_err();
    assert!(failure.message().ends_with("… and 30 more\nnothing was written: 50 bad lines, 0 good ones"));
    assert!(failure.message().contains("\nf:39: "), "{failure:?}");
}

#[test]
fn a_dump_has_as_many_lines_as_its_end_counts() {
    let (line, end) = (r#"{"op":"put","bucket":"b","key":"k","text":""}"#, r#"{"count":1,"end":true}"#);
    let plain = r#"{"key":"a","value":1}"#;
    assert_eq!(incomplete(&[line, plain, end, line, end].join("\n"), ""), "");
    assert_eq!(incomplete(&[line, end, line].join("\n"), ""), "the dump has no end line");
    assert_eq!(incomplete(&[end, line, end].join("\n"), ""), "the file has 0 records, but the end line counts 1");
    assert!(incomplete(r#"{"end":true,"count":0,"next":"x"}"#, "--format dump").contains("another page"));
    assert_eq!(
        incomplete(&[line, r#"{"end":true,"count":1,"next":"x"}"#].join("\n"), ""),
        "",
        "one page can be loaded"
    );
    assert!(incomplete("[]", "--format dump").contains("no end line"));
    refused(plain, "--format dump", "not a line of a dump");
}

#[test]
fn no_beginning_of_a_file_with_an_end_passes_the_check() {
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    gzip.write_all(b"key,value\na,1\n").unwrap();
    for whole in [
        &b"{\"op\":\"put\",\"bucket\":\"b\",\"key\":\"k\",\"text\":\"\"}\n{\"count\":1,\"end\":true}"[..],
        br#"[{"key":"a","flags":0,"value":"YQ=="}, {"key":"b","flags":0,"value":""}]"#,
        br#"{"header":{"revision":1},"kvs":[{"key":"YQ=="}],"count":1}"#,
        &gzip.finish().unwrap(),
    ] {
        for length in 0..=whole.len() {
            let mut lines = lines(&whole[..length], "");
            let passes = lines.check().is_ok() && lines.incomplete().is_none();
            assert_eq!(passes, length == whole.len(), "{}", whole[..length].escape_ascii());
        }
    }
}

#[test]
fn a_table_is_the_same_however_it_was_saved() {
    for text in [
        "key,value\n007,\" a,;\"\"\r\nb\"\nB,",
        "\u{feff}sep=;\r\nAll keys, sorted;;\r\n;;\r\n Key ;VALUE;\r\n007;\" a,;\"\"\r\nb\";\r\n\r\n;;\r\nB;;\r\n",
        "[Draft] Prices\nkey,value\n007,\" a,;\"\"\r\nb\"\nB,",
        "[2026] Prices,\nkey,value\n007,\" a,;\"\"\r\nb\"\nB,",
        "\tvalue\tkey\r\t\" a,;\"\"\r\nb\"\t007\r\t\tB\r",
    ] {
        assert_eq!(read(text, ""), [r#"007="text":" a,;\"\r\nb"}"#, r#"B="text":""}"#], "{text}");
    }
    assert_eq!(read("key, value\na , 1", "--trim"), [r#"a="text":"1"}"#]);
    let people = "id|zip|name\n1|01|\"A\" B\n";
    assert_eq!(read(people, "--key id,zip --no-quotes"), [r#"1/01={"id":"1","zip":"01","name":"\"A\" B"}"#]);
    assert_eq!(read(people, "--key ID --value zip --no-quotes"), [r#"1="text":"01"}"#]);
    assert_eq!(read("id,a\n1,x\n1,y", "--key id --allow-duplicates").len(), 2);
}

#[test]
fn a_table_with_two_meanings_gets_one_message() {
    for (text, flags, part) in [
        ("id;name\n1;a\n2;b", "", "this row has [\"id\", \"name\"]; use --key"),
        ("key,value,note\na,1,x", "", "--value value to store that column"),
        ("key, value\na, 1\nb, 2", "", "--trim"),
        ("key, value\na, \"1\"", "--trim", "between a delimiter and a quote"),
        ("# exported today\n{}", "", "f:1: not JSON: remove the text before line 2"),
        ("key,a,a\n1,2,3", "", "\"a\" occurs twice"),
        ("Key, and what it holds\nkey,value\na,1", "", "could be the header"),
        ("key,value\r\n\r\na,\"1\r\n\"\r\nb,1,5\r\nc,2,5", "", "f:5: the row has more than the header's 2 cells"),
        ("item,price\nlock,5\nkey,2\nhinge,3", "", "f:3: the rows above look like the same table"),
        ("Sorted by,id\nid,name\n1,ann", "--key id", "could be the header"),
        ("key,value\na,1\na,2", "", "f:3: an earlier record has the same key"),
        ("key,value\na", "", "f:2: the row has only 1"),
        ("key,value\na,\"open\nb,2\n", "", "f:2: a cell has an opening quote"),
        ("key\tvalue\na\t\"so\" it is\n", "", "--no-quotes"),
        ("key,value,\na,1,5", "", "column 3 has no name"),
        ("key,value\na,1\nkey,value", "", "f:3: the row repeats the header"),
        ("id,a\n1,x\n1,y\n1,z", "--key id", "f:3: an earlier record has the same key"),
    ] {
        refused(text, flags, part);
    }
    refused(b"key,value\na,caf\xe9\nb,th\xe9", "", "f:2: not UTF-8");
}

#[test]
fn records_come_before_the_end_of_the_file_and_a_row_has_a_limit() {
    for start in [r#"[{"key":"a","value":1},"#, r#"{"kvs":[{"key":"YQ=="},"#, "key,value\na,1\n"] {
        let unread = File::open("/").unwrap();
        let source = start.as_bytes().chain(io::repeat(b'\n').take(1 << 20)).chain(unread);
        assert_eq!(over(source, "").next().unwrap().unwrap().key, "a", "a directory fails when it is read");
    }
    let endless = over(b"key,value\na,\"".chain(io::repeat(b'x')), "--value-bytes-max 1").check().unwrap_err();
    assert!(endless.message().contains("is a closing quote missing?"), "{endless:?}");
}

#[test]
fn etcd_and_consul_keep_bytes_leases_and_flags() {
    let etcd =
        r#"{"header":{"revision":"5"},"kvs":[{"key":"L2E=","value":"/w==","lease":"7"},{"key":"Yg=="}],"count":"2"}"#;
    assert_eq!(read(etcd, ""), [r#"/a="base64":"/w==","meta":{"etcd-lease":"7"}}"#, r#"b="text":""}"#]);
    assert_eq!([incomplete(etcd, ""), incomplete(r#"{"header":{"revision":1}}"#, "")], ["", ""]);
    assert!(incomplete(r#"{"kvs":[],"more":true,"count":3}"#, "").contains("more records follow"));
    refused(r#"{"kvs":[{"key":"/w=="}]}"#, "", r"the key \xff is not UTF-8");
    let consul = r#"[{"key":"a","flags":42,"value":"ZGIx"},{"LockIndex":0,"Key":"d/","Flags":0,"Value":null}]"#;
    assert_eq!(read(consul, ""), [r#"a="text":"db1","meta":{"consul-flags":"42"}}"#, r#"d/="text":""}"#]);
    assert_eq!(read(r#"[{"key":"a","value":"ZGIx"}]"#, ""), [r#"a="ZGIx""#], "without flags it is no export");
}

#[test]
fn an_item_of_dynamodb_becomes_plain_json() {
    let item = r#"{"z":{"S":"u"},"n":{"N":"123456789012345678901"},"m":{"M":{"l":{"L":[{"NULL":true},{"BOOL":false}]}}},
        "s":{"NS":["1.10","-2E+3"]},"b":{"BS":["/w=="]}}"#;
    let plain = r#"{"z":"u","n":123456789012345678901,"m":{"l":[null,false]},"s":[1.10,-2E+3],"b":["/w=="]}"#;
    for text in [format!("{{\"Item\":{item}}}"), format!("{{\n \"Count\": 1,\n \"Items\": [\n{item}]\n}}")] {
        assert_eq!(read(&text, "--key z,n"), [format!("u/123456789012345678901={plain}")]);
        refused(text.repeat(2), "", "add --key");
    }
    assert!(incomplete(r#"{"Items":[],"LastEvaluatedKey":{}}"#, "--key z").contains("more records follow"));
    refused(item, "--key z", "--format dynamodb");
    refused(r#"{"Item":{"z":{"N":"1,2"}}}"#, "--key z", "not a number");
    refused(format!(r#"{{"Item":{{"z":{}{}}}}}"#, r#"{"L":["#.repeat(500), "]}".repeat(500)), "--key z", "32 levels");
}

#[test]
fn line_ends_can_stand_between_any_two_tokens() {
    for (tokens, flags) in [
        (r#"{ "id" : "a" , "in" : { } , "rows" : [ { } , { "b" : [ { } ] } ] }"#, ""),
        (r#"{ "n" : 1 , "x" : [ "]\"" ] , "all" : [ { "id" : "a" } ] , "y" : null }"#, "--records /all"),
        (r#"{ "Count" : 1 , "Items" : [ { "id" : { "S" : "a" } } ] }"#, ""),
    ] {
        let one = tokens.match_indices(' ').map(|(at, _)| format!("{}\n{}", &tokens[..at], &tokens[at + 1..]));
        for text in one.chain(["", "\n", "\r\n\r\n"].map(|space| tokens.replace(' ', space))) {
            let flags = format!("{flags} --key id --value id --allow-duplicates");
            assert_eq!(read(format!("{text}\n{text}"), &flags), [r#"a="a""#; 2], "{text}");
        }
    }
    for text in ["[1, 2]", "[\nnull,\n{}]", "\"a\"", "17"] {
        refused(text, "", "the file is JSON, but");
    }
}

#[test]
fn a_key_is_found_by_a_pointer_and_in_the_wrappers_of_mongodb() {
    for (id, name, key) in [
        (r#"{"$oid":"65a1"}"#, "_id", "65a1"),
        (r#"{"$oid":"65a1"}"#, "/_id/$oid", "65a1"),
        (r#"{"$numberLong":"9007199254740993"}"#, "_id", "9007199254740993"),
        (r#"{"$date":{"$numberLong":"-5"}}"#, "_id", "-5"),
        (
            r#"{"$binary":{"base64":"AAECAwQFBgcICQoLDA0ODw==","subType":"04"}}"#,
            "_id",
            "00010203-0405-0607-0809-0a0b0c0d0e0f",
        ),
        (r#"{"$binary":"YQ==","$type":"00"}"#, "_id", "YQ=="),
        (r#"{"a/~1":[0,1.50]}"#, "/_id/a~1~01/1", "1.50"),
        (r#"1,"/_id":2"#, "/_id", "2"),
    ] {
        let record = format!(r#"{{"_id":{id}}}"#);
        assert_eq!(read(&record, &format!("--key {name}")), [format!("{key}={record}")]);
    }
    refused(r#"{"_id":{"$oid":"a","b":1}}"#, "--key _id", "is a nested value");
    refused(r#"{"a":{"b":1}}"#, "--key /a/c", r#"no "c" among ["b"]"#);
}

#[test]
fn the_json_around_a_list_must_be_whole() {
    let whole = r#"{"a":[0,{"x":1.10,"y":{"z":[]}}],"n":2}"#;
    assert_eq!(read(whole, "--records /a/1"), ["x=1.10", r#"y={"z":[]}"#]);
    for length in 0..whole.len() {
        assert!(lines(&whole[..length], "--records /a/1").check().is_err(), "{length}");
    }
    for (text, part) in [
        (r#"{"a":{"x":1 "y":2}}"#, "`,` is missing"),
        (r#"{"a":{"x":01}}"#, "not JSON"),
        (r#"{"a":{},"b":[}}"#, "not JSON"),
        (r#"{"a":{}}]"#, "not JSON"),
        (r#"{"a":{"x":1,"x":2}}"#, "the same key"),
        ("{\"a\":{}}\n{\"error\":1}\n{\"a\":{}}", "f:2: there is no array or object"),
    ] {
        refused(text, "--records /a", part);
    }
}

#[test]
fn the_first_record_decides_the_format() {
    let consul = r#"[{"key":"a","flags":0,"namespace":"shop","partition":"default"},{"key":"b","value":"ZGIx"}]"#;
    assert_eq!(read(consul, ""), [r#"a="text":"","meta":{"consul-namespace":"shop"}}"#, r#"b="text":"db1"}"#]);
    refused(format!(r#"{consul}{{"key":"c","value":"dark"}}"#), "", "starts as a Consul export");
    assert_eq!(read(r#"{"id":1} {"Items":[{}],"id":2}"#, "--key id --value id"), ["1=1", "2=2"]);
}

#[test]
fn only_an_index_of_numbers_is_left_out() {
    assert_eq!(read(",key,value\n0,a,1\n", ""), [r#"a="text":"1"}"#]);
    assert_eq!(read("\"\";\"id\"\n\"7\";\"a\"\n", "--key id"), [r#"a={"id":"a"}"#]);
    assert_eq!(read(",n\n7,a\n", "--key index"), [r#"7={"index":"7","n":"a"}"#]);
    assert_eq!(read(",id,n\nmo,a,1\n", "--key id"), [r#"a={"index":"mo","id":"a","n":"1"}"#]);
    assert_eq!(read(",,id\n1,2,a\n", "--key id"), [r#"a={"level_0":"1","level_1":"2","id":"a"}"#]);
    let numbered: String = (0..30).map(|row| format!("{row},k{row},1\n")).collect();
    refused(format!(",id,n\n{numbered}total,all,30\n"), "--key id", "f:32: column 1 has no name");
    refused(",id,n\n0,a,1\n,id,n\n", "--key id", "repeats the header");
}

#[test]
fn a_column_gets_the_type_that_is_named() {
    let table = "id,Amount,paid,tags,zip\n07,12345678901234567890.10,True,\"[1, 2]\",010\n8, NA ,f,,\n";
    let first = r#"07={"id":7,"Amount":12345678901234567890.10,"paid":true,"tags":[1, 2],"zip":"010"}"#;
    let flags = "--key id --types id=number,amount=Number --types paid=boolean,tags=json,zip=text";
    assert_eq!(read(table, flags), [first, r#"8={"id":8,"Amount":null,"paid":false,"tags":null,"zip":""}"#]);
    assert_eq!(read("key,value\na,1\nb,", "--types value=number"), ["a=1", "b=null"]);
    assert_eq!(read("id,\"a,b\"\nx,1", "--key id --value a,b --types a,b=number"), ["x=1"]);
    refused(table, "--key id --types amonut=number", r#"f:1: --types: there is no "amonut" among"#);
    refused(table, "--key id --types zip=text,ZIP=number", "two types");
    refused("id,a\n1,maybe", "--key id --types a=boolean", r#"f:2: the column "a" has "maybe", which is neither"#);
    refused("id,a\n1,1}", "--key id --types a=json", "which is not JSON");
    refused(r#"{"id":1}"#, "--key id --types id=number", "only for tables");
    for types in ["a", "a=date", "=number", "a=number,", "a=number,b"] {
        assert!(Flags::try_parse_from(["load", "--types", types]).is_err(), "{types}");
    }
}

#[test]
fn a_number_is_read_only_if_it_has_one_meaning() {
    let (point, comma, unclear, none) = ("--decimal point", "--decimal ,", Err("is ambiguous"), Err("not a number"));
    for (delimiter, cell, flags, expected) in [
        ('|', "-1.50E+3", "", Ok("-1.50E+3")),
        ('|', "+007", "", Ok("7")),
        ('|', "−.5", "", Ok("-0.5")),
        ('|', "1\u{a0}234.", "", Ok("1234")),
        ('|', "1.234", "", Ok("1.234")),
        ('|', "1,234", "", unclear),
        ('|', "1,234", point, Ok("1234")),
        ('|', "1,234", comma, Ok("1.234")),
        (';', "1.234", "", unclear),
        (';', "0.125", "", Ok("0.125")),
        (';', "1,5", "", unclear),
        (';', "1.234,50", comma, Ok("1234.50")),
        (';', "1.5", comma, none),
        (';', "1,5", point, none),
        ('|', "NaN", "", none),
        ('|', "-", "", none),
        ('|', "1e", "", none),
        ('|', "1 2", "", none),
        ('|', "5 €", "", none),
    ] {
        let table = format!("key{delimiter}value\na{delimiter}{cell}");
        let flags = format!("--types value=number {flags}");
        match expected {
            Ok(number) => assert_eq!(read(table, &flags), [format!("a={number}")], "{cell}"),
            Err(part) => refused(table, &flags, part),
        }
    }
}

fn notes(text: &str, flags: &str) -> String {
    let mut lines = lines(text, flags);
    lines.check().unwrap();
    lines.interpretation().notes.join("\n")
}

#[test]
fn a_note_names_the_columns_of_numbers_that_stay_texts() {
    let table = "id;amount;unit price;zip;size;none\n1;7;1,50;01067;1;\n2;;2;10115;XL;\n";
    assert!(notes(table, "--key id").ends_with("add --types 'amount=number,unit price=number'"));
    assert!(notes(table, "--key id --types amount=text").ends_with("add --types 'unit price=number'"));
    assert!(notes(table, "--key id,zip --value id").ends_with("add --types 'id=number'"));
    assert_eq!(notes(table, "--key id --value size"), "");
}

#[test]
fn the_texts_of_cqlsh_are_those_of_its_table() {
    // Each text, and how it is written with Python 3.10 and before.
    for (text, new, old) in [
        (r#""a" b""#, r#"\"a\" b\""#, r#"\"a\" b\""#),
        (r#"a,"b""#, r#""a,\"b\"""#, r#""a,\"b\"""#),
        ("é\r\n\t\u{a0}", r"é\\r\\n\\t\\xa0", r#""é\r\n\t\xa0""#),
        (r"C:\new", r"C:\\\\new", r#""C:\\new""#),
        (r#"a,\"\"#, r#""a,\\\\\"\\\\""#, r#""a,\\\"\\""#),
        ("", "", ""),
    ] {
        for (cell, format) in [(new, "cassandra"), (old, "cassandra-old")] {
            let found = read(format!("1,{cell},x\r\n"), &format!("--format {format} --columns id,a,b --key id"));
            assert_eq!(found, [format!(r#"1={{"id":"1","a":{},"b":"x"}}"#, json!(text))], "{cell}");
        }
    }
    for cell in [r#""C:\\new""#, r#""a\nb""#, r"a\\x1", r"a\\q", r#""a,b"#, r#""a,""b""#, r"a\"] {
        refused(format!("key,value\n1,{cell}\n2,b\n"), "--format cassandra", "f:2: the quotes or backslashes");
    }
    refused("key,value\n1,a\\\\nb", "--format cassandra-old", "f:2: the quotes or backslashes");
}

#[test]
fn the_backslashes_of_cqlsh_are_not_kept_silently() {
    let plate = "key,value\n1,12\\\" plate\n";
    refused(plate, "", "f:2: a quote is preceded by a backslash");
    assert_eq!(read(plate, "--format csv"), [r#"1="text":"12\\\" plate"}"#]);
    assert!(notes("key,value\n1,a\\\\nb", "").ends_with("add --format cassandra"));
    assert!(notes("key,value\n1,\"a\\nb\"", "").ends_with("add --format cassandra-old"));
    for other in [r"C:\dir", r#""C:\new\""#, r#"{"a":"\"b\""}"#, r#""say \""a\""""#] {
        assert_eq!(notes(&format!("key,value\n1,{other}\n2,a\\\\nb"), ""), "", "{other}");
    }
}

#[test]
fn the_summary_counts_records_bytes_time_and_retries() {
    let totals = Totals { records: 20_000, bytes: 3 << 20 };
    let summary = Summary { totals, duration: Duration::from_secs(4), retries: 2, ..Summary::default() };
    let expected = "f.jsonl: 20000 records (3.00 MiB) in bucket b after 4.0 s, 5000 records/s, 2 retries";
    assert_eq!(in_words(&summary, Path::new("f.jsonl"), Some("b")), expected);
}
