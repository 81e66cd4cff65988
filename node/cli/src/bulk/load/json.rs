//! Tells what each object of a JSON file is, and whether a dump or an export is complete.

use serde_json::value::RawValue;

use super::arguments::{Format, ReadOptions};
use super::record::{Entry, Found, NOT_UTF8, RECORD_BYTES_MAX};
use super::{dynamodb, exports};
use crate::bulk::input::fields::{Fields, position, short};
use crate::bulk::input::scanner::{Piece, Place, Scanner};
use crate::bulk::input::{Broken, Text};

/// The fields of a record, and of a line of a dump. The first three say where the others go.
const FIELDS: [&str; 11] = [
    "op",
    "bucket",
    "key",
    "value",
    "text",
    "base64",
    "content_type",
    "content_encoding",
    "meta",
    "expires",
    "siblings",
];
const SCHEMA: &str = "a record is {\"key\": text, \"value\": any JSON}, or any object with --key FIELD";
/// What an error shows of a record that is too long, in bytes. A line of a dump names its key there.
const START_BYTES: usize = 200;

pub(super) struct Objects {
    scanner: Scanner,
    /// Records since the last end line or envelope, and how many of them are lines of a dump.
    records: u64,
    dump_lines: u64,
    /// Why records are missing: for certain, and unless another page follows.
    missing: Option<String>,
    unfinished: Option<&'static str>,
}

impl Objects {
    pub(super) fn new(text: Text, options: &ReadOptions) -> Self {
        let is_envelope: fn(&[u8]) -> bool = match options.format {
            None | Some(Format::Etcd | Format::Dynamodb) => |start| exports::begun_envelope(start).is_some(),
            Some(_) => |_| false,
        };
        let unfinished = (options.format == Some(Format::Dump)).then_some("the dump has no end line");
        let scanner = Scanner::new(text, RECORD_BYTES_MAX, is_envelope);
        Self { scanner, records: 0, dump_lines: 0, missing: None, unfinished }
    }

    pub(super) fn next(&mut self, options: &ReadOptions) -> Result<Option<Found>, Broken> {
        while let Some(piece) = self.scanner.next()? {
            if let Some(entry) = self.read(&piece, options).transpose() {
                self.records += 1;
                return Ok(Some((piece.line, entry)));
            }
        }
        Ok(None)
    }

    /// Says why records are missing, after the last one was read.
    pub(super) fn incomplete(&self) -> Option<String> {
        self.missing.clone().or(self.unfinished.map(String::from))
    }

    /// Returns `None` for an end line or an envelope.
    fn read(&mut self, piece: &Piece, options: &ReadOptions) -> Result<Option<Entry>, String> {
        if piece.text.len() > RECORD_BYTES_MAX {
            let start = String::from_utf8_lossy(&piece.text[..START_BYTES]);
            return Err(format!("the line is too long: {start}… (at most {RECORD_BYTES_MAX} bytes are allowed)"));
        }
        let text = std::str::from_utf8(piece.text.trim_ascii_end()).map_err(|_| NOT_UTF8)?;
        let fields = Fields::parse(text).map_err(|why| format!("{why}; {SCHEMA}"))?;
        let format = match piece.place {
            Place::InEnvelope => exports::begun_envelope(self.scanner.envelope()),
            place => options.format.or_else(|| exports::recognise(&fields, place)),
        };
        // etcd leaves an empty array out.
        if piece.place == Place::Envelope || (format == Some(Format::Etcd) && fields.has("header")) {
            return self.end_page(&fields).map(|()| None);
        }
        match format {
            Some(Format::Etcd | Format::Consul | Format::Dump) if options.names_fields() => {
                Err("an export has its own keys and values: leave --key and --value out, or add --format json".into())
            }
            Some(Format::Etcd) => exports::etcd(&fields).map(Some),
            Some(Format::Consul) => exports::consul(&fields).map(Some),
            Some(Format::Dynamodb) => {
                let item = dynamodb::item(&fields, piece.place, options)?;
                keyed(&item, &Fields::parse(&item)?, options).map(Some)
            }
            _ if options.names_fields() => keyed(text, &fields, options).map(Some),
            _ => self.read_own(&fields, options),
        }
    }

    /// Reads a record, or any line of a dump.
    fn read_own(&mut self, fields: &Fields<'_>, options: &ReadOptions) -> Result<Option<Entry>, String> {
        let must_be_dump = options.format == Some(Format::Dump);
        if fields.only(&["end", "count", "next"]).is_ok() && fields.read("end") == Ok(Some(true)) {
            let is_page = must_be_dump && fields.read::<String>("next")?.is_some();
            self.unfinished = is_page.then_some("the end line names a next page");
            self.compare(fields.read("count")?, "the end line");
            return Ok(None);
        }
        if fields.has("op") {
            self.dump_lines += 1;
            self.unfinished = Some("the dump has no end line");
        } else if fields.has("error") && !fields.has("key") {
            return Err("the dump failed here: it is incomplete".into());
        } else if must_be_dump {
            return Err("not a line of a dump: missing field `op`".into());
        }
        record(fields).map(Some)
    }

    fn end_page(&mut self, envelope: &Fields<'_>) -> Result<(), String> {
        let page = exports::page(envelope)?;
        self.unfinished = page.has_next.then_some("the export says that more records follow");
        self.compare(page.count, "the export");
        Ok(())
    }

    /// Compares the records with their stated number, and begins to count anew: files can be joined.
    fn compare(&mut self, count: Option<u64>, counter: &str) {
        let (records, dump_lines) = (std::mem::take(&mut self.records), std::mem::take(&mut self.dump_lines));
        // Plain records may stand beside the lines of a dump.
        if let Some(count) = count.filter(|count| *count != records && *count != dump_lines) {
            let plural = if records == 1 { "" } else { "s" };
            self.missing.get_or_insert(format!("the file has {records} record{plural}, but {counter} counts {count}"));
        }
    }
}

fn record(fields: &Fields<'_>) -> Result<Entry, String> {
    let refused = |why: String| format!("not a record: {why}; {SCHEMA}");
    fields.only(&FIELDS).map_err(refused)?;
    if let Some(op) = fields.read::<String>("op")?.filter(|op| !rondo_text::is_word(op, "put")) {
        return Err(format!("the operation {:?} cannot be loaded: only put", short(&op)));
    }
    let key = key_text("key", fields.get("key").ok_or_else(|| refused("missing field `key`".into()))?)?;
    let content: Vec<_> = FIELDS[3..].iter().filter_map(|name| Some((*name, fields.get(name)?.get().into()))).collect();
    if content.is_empty() {
        return Err(refused("missing field `value`".into()));
    }
    Ok(Entry { bucket: fields.read("bucket")?, key, content })
}

/// Reads an object in which the user has named the key or the value.
fn keyed(text: &str, fields: &Fields<'_>, options: &ReadOptions) -> Result<Entry, String> {
    let field = |name: &str| position(fields.names(), name).map(|at| fields.0[at].1);
    let parts: Result<Vec<_>, _> = options.key_names().into_iter().map(|name| key_text(name, field(name)?)).collect();
    let value = options.value.as_deref().map(field).transpose()?.map_or(text, RawValue::get);
    Ok(Entry::json(parts?.join("/"), value.into()))
}

/// A whole number counts as its digits. Another number has many spellings, so its key would be a guess.
fn key_text(name: &str, value: &RawValue) -> Result<String, String> {
    let text = value.get();
    if text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-') {
        return Ok(text.into());
    }
    serde_json::from_str(text).map_err(|_| match text.starts_with('{') {
        true => format!("`{name}` is an object, so it is no key; items of DynamoDB need --format dynamodb"),
        false => format!("`{name}` is {}: a key is a text or a whole number", short(text)),
    })
}
