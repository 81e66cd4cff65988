//! Reads the records of a JSON file for `rondo load`: plain objects, a dump, or an etcd, Consul or DynamoDB export.
//!
//! ```text
//! Json       {"key":"a","value":1}, or any object if --key names its key field
//! Dump       {"op":"put","key":"a","value":1} … {"end":true,"count":1}
//! Etcd       {"header":{…},"kvs":[{"key":"YQ==","value":"MQ==",…}],"count":1}
//! Consul     [{"key":"a","flags":0,"value":"MQ=="}]
//! Dynamodb   {"Items":[{"id":{"S":"a"}}],"Count":1}, or one {"Item":{…}} to a line
//! ```
//!
//! Two kinds of object here are not records, but say how many records there should be: the *end line* of a dump, and
//! the *envelope*, which is the outer object around a page of records from etcd or DynamoDB.
//!
//! A *scanner* splits the file into *pieces*, and gives each a position. It returns an envelope after its records, with
//! its array emptied:
//!
//! ```text
//! file                      pieces and their positions
//! A B                       A, B: TopLevel
//! [A, B]                    A, B: InArray
//! {"kvs":[A, B],"count":2}  A, B: InEnvelope;  then {"kvs":[],"count":2}: Envelope
//! ```
//!
//! Unless `--format` is given, the first record decides the format of the whole file. If each record were judged alone,
//! a file could end up with some values decoded from base64 and others not.
//!
//! The fields of `ReadOptions` are the command's flags. `Fields` is one object, split into its top-level fields.

mod completeness;
mod native;

use self::completeness::Completeness;
use super::arguments::{Format, ReadOptions};
use super::key_parts::KeyParts;
use super::record::{Interpretation, NOT_UTF8, ParsedLine, RECORD_BYTES_MAX, RawRecord};
use super::{dynamodb, exports, keys};
use crate::bulk::input::fields::Fields;
use crate::bulk::input::scanner::{PiecePosition, RecordText, Scanner};
use crate::bulk::input::walker::{NamedPiece, NestedRecords, Walker};
use crate::bulk::input::{FatalReadError, Text, pointer};

/// The end of an error message about an object that is not a record.
const SCHEMA: &str = "a record is {\"key\": text, \"value\": any JSON}, or any object with --key FIELD";

/// An error message shows this many bytes of a record that is too long. A line of a dump has its key there.
const SHOWN_BYTES: usize = 200;

const MAY_BE_CONSUL: &str = "all values look like base64, but are not decoded; use --format consul if the file is a \
     Consul export, or --format json to hide this note";

/// Splits the file into *pieces*: the unparsed texts of records, end lines and envelopes.
enum PieceSource {
    /// The whole file consists of records.
    WholeFile(Scanner),

    /// The records are in the array or object that `--records` points to.
    Nested(NestedRecords),
}

impl PieceSource {
    fn new(text: Text, options: &ReadOptions) -> Self {
        if let Some(pointer) = &options.records {
            let walker = Walker::new(text, RECORD_BYTES_MAX);
            return Self::Nested(NestedRecords::new(walker, pointer));
        }

        // The scanner calls this with the beginning of a top-level object, to decide whether to split up its array.
        let is_envelope: fn(&[u8]) -> bool = match options.format {
            None | Some(Format::Etcd | Format::Dynamodb) => |start| exports::recognise_envelope(start).is_some(),
            Some(_) => |_| false,
        };
        Self::WholeFile(Scanner::new(text, RECORD_BYTES_MAX, is_envelope))
    }

    fn next(&mut self) -> Result<Option<NamedPiece>, FatalReadError> {
        match self {
            Self::WholeFile(scanner) => Ok(scanner.next()?.map(|piece| NamedPiece { name: None, piece })),
            Self::Nested(records) => records.next(),
        }
    }
}

/// Reads the records of a JSON file, one at a time.
pub(super) struct JsonReader {
    source: PieceSource,

    /// Joins the fields that `--key` names to a key, and pads them as `--pad` says.
    key_parts: KeyParts,

    /// The format of the file. `None` until `--format` or the first record has decided it.
    format: Option<Format>,

    /// The first record as plain JSON. If the file is rejected, its fields are the candidates for a suggested `--key`.
    pub(super) first_record: Option<String>,

    /// Whether all records so far could also be from a Consul export, which looks like plain records if it lacks the
    /// field `flags`. The user then gets a note.
    may_be_consul: bool,

    /// Whether a record of Consul has named its namespace or partition. The same key can occur in several of those.
    pub(super) has_namespaces: bool,

    /// Compares the number of records with the counts in end lines and envelopes.
    completeness: Completeness,
}

impl JsonReader {
    pub(super) fn new(text: Text, key_parts: KeyParts, options: &ReadOptions) -> Self {
        Self {
            source: PieceSource::new(text, options),
            key_parts,
            format: options.format,
            first_record: None,
            may_be_consul: options.format.is_none() && !options.has_key_or_value(),
            has_namespaces: false,
            completeness: Completeness::new(options.format),
        }
    }

    /// Returns the format and the notes for the user, judging by the records so far.
    pub(super) fn interpretation(&self) -> Interpretation {
        let mut notes = Vec::new();
        if self.may_be_consul && self.format == Some(Format::Json) {
            notes.push(MAY_BE_CONSUL.into());
        }
        notes.extend(self.key_parts.notes());

        Interpretation { format: self.format.unwrap_or_default(), notes }
    }

    /// Returns the next record, or `None` at the end of the file. An invalid record is an error inside the
    /// `ParsedLine`, and reading can continue after it.
    pub(super) fn next(&mut self, options: &ReadOptions) -> Result<Option<ParsedLine>, FatalReadError> {
        while let Some(NamedPiece { name, piece }) = self.source.next()? {
            // An end line or an envelope yields nothing, so go on to the next piece.
            if let Some(record) = self.read_piece(name, &piece, options).transpose() {
                self.completeness.count_record();
                return Ok(Some(ParsedLine { line: piece.line, record }));
            }
        }

        Ok(None)
    }

    /// Returns the reason why a dump or an export is incomplete. Call it after the last record.
    pub(super) fn incomplete(&self) -> Option<String> {
        self.completeness.why_incomplete()
    }

    /// Parses a piece: decides its format, and then converts it to a key and a value. Returns `None` for an end line or
    /// an envelope.
    ///
    /// A piece has a `name` only if `--records` points to an object. In `{"ann":{…},"bob":{…}}`, the names are `ann`
    /// and `bob`.
    fn read_piece(
        &mut self,
        name: Option<String>,
        piece: &RecordText,
        options: &ReadOptions,
    ) -> Result<Option<RawRecord>, String> {
        let text = checked_text(piece)?;
        // Under `--records`, a record may be any JSON value. Otherwise it must be an object.
        let fields = match self.source {
            PieceSource::WholeFile(_) => Fields::parse(text).map_err(|why| format!("{why}; {SCHEMA}"))?,
            PieceSource::Nested(_) => Fields::parse_any(text)?,
        };

        let format = match options.format {
            Some(format) => format,
            // No export has its records as the members of an object.
            None if name.is_some() => Format::Json,
            None => self.detect_format(&fields, piece.position, options)?,
        };

        // etcd omits an empty array, so the scanner takes an envelope without records for an ordinary object. Its
        // `header` does identify it.
        let is_envelope = piece.position == PiecePosition::Envelope || (format == Format::Etcd && fields.has("header"));
        if is_envelope {
            self.completeness.end_page(&exports::page(&fields)?);
            return Ok(None);
        }

        if format == Format::Consul && (fields.has("namespace") || fields.has("partition")) {
            self.has_namespaces = true;
        }
        if self.may_be_consul {
            self.may_be_consul = piece.position == PiecePosition::InArray && exports::may_be_consul(&fields);
        }

        let record = match format {
            // An export has its own keys and values, so the next arm rejects `--key` and `--value`. This arm is the one
            // exception: `--format consul --key namespace,key` keeps equal keys from different namespaces apart.
            Format::Consul if options.format.is_some() && !options.key.is_empty() && options.value.is_none() => {
                let key = self.build_key(&fields, options)?;
                RawRecord { key, ..exports::consul_record(&fields)? }
            }
            Format::Etcd | Format::Consul | Format::Dump if options.has_key_or_value() => {
                return Err(
                    "an export has its own keys and values: omit --key and --value, or add --format json".into()
                );
            }
            Format::Etcd => exports::etcd_record(&fields)?,
            Format::Consul => exports::consul_record(&fields)?,
            Format::Dynamodb => self.read_dynamodb_item(&fields, piece.position, options)?,
            _ => {
                // Plain JSON or a dump. Without a `name`, `--key` or `--value`, the record must be *native*, as in
                // `{"key":"a","value":1}`. With any of them, it can have any shape.
                self.first_record.get_or_insert_with(|| text.into());
                if name.is_none() && !options.has_key_or_value() {
                    return self.read_native(&fields, options);
                }
                self.read_any_object(name, text, &fields, options)?
            }
        };

        Ok(Some(record))
    }

    /// Returns the format of the file. The first record sets it, and the later records of an export must match it.
    fn detect_format(
        &mut self,
        fields: &Fields<'_>,
        position: PiecePosition,
        options: &ReadOptions,
    ) -> Result<Format, String> {
        // A plain file or a dump keeps its format, even if a later record looks like one from an export.
        if let Some(plain @ (Format::Json | Format::Dump)) = self.format {
            return Ok(plain);
        }

        let export = self.recognise_export(fields, position);

        // The first record is not from an export. Tell the scanner to stop looking for envelopes, or it would split a
        // later record such as `{"kvs":[…]}` into the elements of its array.
        if self.format.is_none()
            && export.is_none()
            && let PieceSource::WholeFile(scanner) = &mut self.source
        {
            scanner.expect_no_envelope();
        }

        let record_format = match export {
            Some(format) => format,
            None if !options.has_key_or_value() && native::is_dump_line(fields) => Format::Dump,
            None => Format::Json,
        };

        let file_format = *self.format.get_or_insert(record_format);
        if record_format != file_format {
            let first = file_format.in_words();
            return Err(format!("the file starts as {first}, but this record is in a different format"));
        }

        Ok(file_format)
    }

    /// Returns the store from whose export a piece comes, if any.
    fn recognise_export(&self, fields: &Fields<'_>, position: PiecePosition) -> Option<Format> {
        match (&self.source, position) {
            // The beginning of the envelope around the record identifies the store.
            (PieceSource::WholeFile(scanner), PiecePosition::InEnvelope) => {
                exports::recognise_envelope(scanner.envelope())
            }
            (_, PiecePosition::Envelope) if fields.has("Items") => Some(Format::Dynamodb),
            (_, PiecePosition::Envelope) => Some(Format::Etcd),
            // Consul's records are recognised by their field `flags`, but the later ones need not have it.
            (_, PiecePosition::InArray) if self.format == Some(Format::Consul) => Some(Format::Consul),
            // Otherwise the field names decide: `mod_revision` for etcd, `flags` for Consul, `Item` for DynamoDB.
            _ => exports::recognise(fields, position),
        }
    }

    fn read_dynamodb_item(
        &mut self,
        fields: &Fields<'_>,
        position: PiecePosition,
        options: &ReadOptions,
    ) -> Result<RawRecord, String> {
        let plain_json = dynamodb::convert_item(fields, position)?;
        self.first_record.get_or_insert_with(|| plain_json.clone());

        if options.key.is_empty() {
            return Err("a DynamoDB export does not identify its key: add --key PARTITION_KEY[,SORT_KEY]".into());
        }

        let plain_fields = Fields::parse(&plain_json)?;
        self.read_any_object(None, &plain_json, &plain_fields, options)
    }

    /// Reads a record of any shape. Its key is its `name` or comes from its fields. Its value is the field that
    /// `--value` names, or else its whole text.
    fn read_any_object(
        &mut self,
        name: Option<String>,
        text: &str,
        fields: &Fields<'_>,
        options: &ReadOptions,
    ) -> Result<RawRecord, String> {
        let key = match name {
            Some(name) if options.key.is_empty() => name,
            _ => self.build_key(fields, options).map_err(|why| with_dynamodb_advice(why, text, fields))?,
        };

        let value = match &options.value {
            Some(value_name) => pointer::find(fields, value_name)?.get(),
            None => text,
        };

        Ok(RawRecord::json(key, value.into()))
    }

    /// Builds a key from the fields that `--key` names.
    fn build_key(&mut self, fields: &Fields<'_>, options: &ReadOptions) -> Result<String, String> {
        let texts = keys::part_texts(fields, &options.key_names())?;
        self.key_parts.join(&texts)
    }

    /// Reads a *native* object, one in Rondo's own format: `{"key":…,"value":…}`, or any line of a dump. Returns `None`
    /// for an end line.
    fn read_native(&mut self, fields: &Fields<'_>, options: &ReadOptions) -> Result<Option<RawRecord>, String> {
        let must_be_dump = options.format == Some(Format::Dump);

        if native::is_end_line(fields) {
            // A dump with a `limit` is split into pages, each with an end line. `next` says that another page follows. A
            // script may load one page at a time, so a file that ends there is incomplete only with `--format dump`.
            let has_next_page = must_be_dump && fields.read::<String>("next")?.is_some();
            self.completeness.see_end_line(has_next_page);
            self.completeness.compare_count(fields.read("count")?, "the end line");
            return Ok(None);
        }

        // Every record of a dump has `op`. A dump that has failed midway ends with a line that has `error`.
        if fields.has("op") {
            self.completeness.count_dump_line();
        } else if fields.has("error") && !fields.has("key") {
            return Err("the dump failed here: it is incomplete".into());
        } else if must_be_dump {
            return Err("not a line of a dump: missing field `op`".into());
        }

        native::parse_record(fields).map(Some)
    }
}

/// Returns the text of a piece, unless it is too long or not UTF-8.
fn checked_text(piece: &RecordText) -> Result<&str, String> {
    if piece.text.len() > RECORD_BYTES_MAX {
        let start = String::from_utf8_lossy(&piece.text[..SHOWN_BYTES]);
        return Err(format!("the line is too long: {start}… (at most {RECORD_BYTES_MAX} bytes are allowed)"));
    }

    std::str::from_utf8(piece.text.trim_ascii_end()).map_err(|_| NOT_UTF8.into())
}

/// Extends an error about a record's key if the record is a bare item of DynamoDB, such as `{"id":{"S":"a"}}`. That
/// format is detected only inside `{"Item":…}` or an envelope.
fn with_dynamodb_advice(why: String, text: &str, fields: &Fields<'_>) -> String {
    if !fields.entries.is_empty() && dynamodb::is_item(text) {
        return format!("{why}; DynamoDB items need --format dynamodb");
    }

    why
}
