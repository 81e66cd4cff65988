//! Tells by its first record what a JSON file is, and at its end whether a dump or an export is complete.

use rondo_text::counted;
use serde_json::value::RawValue;

use super::arguments::{Format, ReadOptions};
use super::key_parts::KeyParts;
use super::record::{Entry, Found, NOT_UTF8, RECORD_BYTES_MAX, Reading};
use super::{dynamodb, exports, keys};
use crate::bulk::input::fields::{Fields, short};
use crate::bulk::input::scanner::{Piece, PiecePosition, Scanner};
use crate::bulk::input::walker::{List, Walker};
use crate::bulk::input::{Broken, Text, pointer};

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
const MAY_BE_CONSUL: &str = "all values look like base64, but are not decoded; use --format consul if the file is a \
     Consul export, or --format json to hide this note";

enum Source {
    Whole(Scanner),
    List(List),
}

pub(super) struct Objects {
    source: Source,
    key_parts: KeyParts,
    /// `None` until `--format` or the first record has decided it.
    format: Option<Format>,
    /// The first record as plain JSON, for advice on its key.
    pub(super) first: Option<String>,
    /// Whether all records so far could also be those of Consul.
    may_be_consul: bool,
    /// Whether a key of Consul has named its namespace or partition. Two of those can have the same key.
    pub(super) has_namespaces: bool,
    /// Records since the last end line or envelope, and how many of them are lines of a dump.
    records: u64,
    dump_lines: u64,
    /// Why records are missing: for certain, and unless another page follows.
    missing: Option<String>,
    unfinished: Option<&'static str>,
}

impl Source {
    /// Returns the next piece, after its name if it has one.
    fn next(&mut self) -> Result<Option<(Option<String>, Piece)>, Broken> {
        match self {
            Self::Whole(scanner) => Ok(scanner.next()?.map(|piece| (None, piece))),
            Self::List(list) => list.next(),
        }
    }
}

impl Objects {
    pub(super) fn new(text: Text, key_parts: KeyParts, options: &ReadOptions) -> Self {
        let is_envelope: fn(&[u8]) -> bool = match options.format {
            None | Some(Format::Etcd | Format::Dynamodb) => |start| exports::begun_envelope(start).is_some(),
            Some(_) => |_| false,
        };
        let unfinished = (options.format == Some(Format::Dump)).then_some("the dump has no end line");
        let source = match &options.records {
            Some(pointer) => Source::List(List::new(Walker::new(text, RECORD_BYTES_MAX), pointer)),
            None => Source::Whole(Scanner::new(text, RECORD_BYTES_MAX, is_envelope)),
        };
        let (format, may_be_consul) = (options.format, options.format.is_none() && !options.names_fields());
        let (first, has_namespaces, records, dump_lines, missing) = Default::default();
        Self {
            source,
            key_parts,
            format,
            first,
            may_be_consul,
            has_namespaces,
            records,
            dump_lines,
            missing,
            unfinished,
        }
    }

    pub(super) fn reading(&self) -> Reading {
        let note = (self.may_be_consul && self.format == Some(Format::Json)).then_some(MAY_BE_CONSUL);
        let notes = note.map(String::from).into_iter().chain(self.key_parts.notes()).collect();
        Reading { format: self.format.unwrap_or_default(), notes }
    }

    pub(super) fn next(&mut self, options: &ReadOptions) -> Result<Option<Found>, Broken> {
        while let Some((name, piece)) = self.source.next()? {
            if let Some(entry) = self.read(name, &piece, options).transpose() {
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
    fn read(&mut self, name: Option<String>, piece: &Piece, options: &ReadOptions) -> Result<Option<Entry>, String> {
        if piece.text.len() > RECORD_BYTES_MAX {
            let start = String::from_utf8_lossy(&piece.text[..START_BYTES]);
            return Err(format!("the line is too long: {start}… (at most {RECORD_BYTES_MAX} bytes are allowed)"));
        }
        let text = std::str::from_utf8(piece.text.trim_ascii_end()).map_err(|_| NOT_UTF8)?;
        let fields = match self.source {
            Source::Whole(_) => Fields::parse(text).map_err(|why| format!("{why}; {SCHEMA}"))?,
            Source::List(_) => Fields::parts(text)?,
        };
        let format = match options.format {
            Some(format) => format,
            None if name.is_some() => Format::Json,
            None => self.decide(&fields, piece.place, options)?,
        };
        // etcd leaves an empty array out.
        if piece.place == PiecePosition::Envelope || (format == Format::Etcd && fields.has("header")) {
            return self.end_page(&fields).map(|()| None);
        }
        self.has_namespaces |= format == Format::Consul && (fields.has("namespace") || fields.has("partition"));
        self.may_be_consul =
            self.may_be_consul && piece.place == PiecePosition::InArray && exports::may_be_consul(&fields);
        match format {
            Format::Consul if options.format.is_some() && !options.key.is_empty() && options.value.is_none() => {
                let key = self.key_parts.join(&keys::named(&fields, &options.key_names())?)?;
                Ok(Some(Entry { key, ..exports::consul(&fields)? }))
            }
            Format::Etcd | Format::Consul | Format::Dump if options.names_fields() => {
                Err("an export has its own keys and values: omit --key and --value, or add --format json".into())
            }
            Format::Etcd => exports::etcd(&fields).map(Some),
            Format::Consul => exports::consul(&fields).map(Some),
            Format::Dynamodb => self.read_item(&dynamodb::item(&fields, piece.place)?, options).map(Some),
            _ => {
                self.first.get_or_insert_with(|| text.into());
                let is_own = name.is_none() && !options.names_fields();
                if is_own {
                    self.read_own(&fields, options)
                } else {
                    self.keyed(name, text, &fields, options).map(Some)
                }
            }
        }
    }

    /// Returns the format of the first record. If each record had its own, only some values of a file would be decoded.
    fn decide(&mut self, fields: &Fields<'_>, place: PiecePosition, options: &ReadOptions) -> Result<Format, String> {
        if let Some(plain @ (Format::Json | Format::Dump)) = self.format {
            return Ok(plain);
        }
        let export = match (&self.source, place) {
            (Source::Whole(scanner), PiecePosition::InEnvelope) => exports::begun_envelope(scanner.envelope()),
            (_, PiecePosition::Envelope) => Some(if fields.has("Items") { Format::Dynamodb } else { Format::Etcd }),
            // Consul does not need `flags` in each record.
            (_, PiecePosition::InArray) if self.format == Some(Format::Consul) => self.format,
            _ => exports::recognise(fields, place),
        };
        if let (None, None, Source::Whole(scanner)) = (self.format, export, &mut self.source) {
            scanner.expect_no_envelope();
        }
        let is_dump = !options.names_fields() && (fields.has("op") && check_names(fields).is_ok() || is_end(fields));
        let found = export.unwrap_or(if is_dump { Format::Dump } else { Format::Json });
        match *self.format.get_or_insert(found) {
            first if first == found => Ok(first),
            first => Err(format!("the file starts as {}, but this record is in a different format", first.in_words())),
        }
    }

    fn read_item(&mut self, item: &str, options: &ReadOptions) -> Result<Entry, String> {
        self.first.get_or_insert_with(|| item.into());
        if options.key.is_empty() {
            return Err("a DynamoDB export does not identify its key: add --key PARTITION_KEY[,SORT_KEY]".into());
        }
        self.keyed(None, item, &Fields::parse(item)?, options)
    }

    /// Reads a record that has a name, or in which the user has named the key or the value.
    fn keyed(
        &mut self,
        name: Option<String>,
        text: &str,
        fields: &Fields<'_>,
        options: &ReadOptions,
    ) -> Result<Entry, String> {
        let joined = || self.key_parts.join(&keys::named(fields, &options.key_names())?);
        let key = name.filter(|_| options.key.is_empty()).map_or_else(joined, Ok);
        let key = key.map_err(|why| match !fields.0.is_empty() && dynamodb::is_typed(text) {
            true => format!("{why}; DynamoDB items need --format dynamodb"),
            false => why,
        })?;
        let value = options.value.as_deref().map(|name| pointer::find(fields, name)).transpose()?;
        Ok(Entry::json(key, value.map_or(text, RawValue::get).into()))
    }

    /// Reads a record, or any line of a dump.
    fn read_own(&mut self, fields: &Fields<'_>, options: &ReadOptions) -> Result<Option<Entry>, String> {
        let must_be_dump = options.format == Some(Format::Dump);
        if is_end(fields) {
            let is_page = must_be_dump && fields.read::<String>("next")?.is_some();
            self.unfinished = is_page.then_some("the end line points to another page");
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
            let records = counted(records, "record", "records");
            self.missing.get_or_insert(format!("the file has {records}, but {counter} counts {count}"));
        }
    }
}

fn is_end(fields: &Fields<'_>) -> bool {
    fields.only(&["end", "count", "next", "exact"]).is_ok() && fields.read("end") == Ok(Some(true))
}

/// The hit of a listing also has the version that was found. As in a batch, that is no condition.
fn check_names(fields: &Fields<'_>) -> Result<(), String> {
    let is_hit = fields.has("op") && fields.has("etag");
    if is_hit { fields.only(&[&FIELDS[..], &["etag", "context"]].concat()) } else { fields.only(&FIELDS) }
}

fn record(fields: &Fields<'_>) -> Result<Entry, String> {
    let refused = |why: String| format!("not a record: {why}; {SCHEMA}");
    check_names(fields).map_err(refused)?;
    if let Some(op) = fields.read::<String>("op")?.filter(|op| !rondo_text::is_word(op, "put")) {
        return Err(format!("the operation {:?} cannot be loaded: only put is supported", short(&op)));
    }
    let key = keys::own(fields.get("key").ok_or_else(|| refused("missing field `key`".into()))?)?;
    let content: Vec<_> = FIELDS[3..].iter().filter_map(|name| Some((*name, fields.get(name)?.get().into()))).collect();
    if content.is_empty() {
        return Err(refused("missing field `value`".into()));
    }
    Ok(Entry { bucket: fields.read("bucket")?, key, content })
}
