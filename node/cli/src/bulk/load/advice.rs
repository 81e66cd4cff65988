//! Suggests flags with which a file would load, after `rondo load` has rejected it.
//!
//! The search works on a *sample*, the start of the file. It guesses sets of flags from the sample's shape, reads the
//! sample with each, and suggests the first set with which every record is valid. A guess is never used to load the
//! file, because only the user knows which field is the key.
//!
//! For example, `{"users":[{"name":"Ann","id":1},{"name":"Bob","id":2}]}` is rejected, because it has no field `key`.
//! The submodule `lists` finds the array `/users`. The submodule `names` puts `id` before `name`, because it is named
//! like a key. So the advice is `--records /users --key id`.
//!
//! A set of flags is a `ReadOptions`, whose fields are named after the flags. `key` lists the fields or columns that
//! form the key, and `records` is a JSON Pointer to the records. Three sets have similar names:
//!
//! ```text
//! given   the user's flags, with which the file was rejected
//! bare    no flags that control parsing
//! base    the flags that a group of guesses has in common; the guesses vary the others
//! ```
//!
//! `Lines` is the loader's own reader, for every format. It detects the format unless the flags name one.

mod lists;
mod names;

use rondo_text::counted;

use super::arguments::{Format, ReadOptions};
use super::cassandra::{CqlshDetector, CqlshDialect};
use super::lines::Lines;
use super::record::EMPTY_KEY;
use super::sample::{SAMPLE_ENDS, Sample};
use super::table::detection::{self, HeaderGuess};
use crate::bulk::input::fields::shortened;

/// The search ends after it has read this much, so that a file is still rejected quickly.
const SEARCH_BYTES_MAX: usize = 32 << 20;

/// Returns a sentence that ends with the suggested flags. They replace all given flags that control parsing.
pub(super) fn advise(sample: &Sample, given: &ReadOptions) -> Option<String> {
    // The user has said that the file is a dump, so the cause is damage.
    if given.format == Some(Format::Dump) {
        return None;
    }

    let mut search = Search { sample, given, bytes_read: 0 };

    // The given flags work on the sample, so the cause is something that the sample does not show.
    if search.try_flags(given).is_some() {
        return None;
    }

    // One record lacks its key, and needs fixing. Any other flags would change the keys of all the good records.
    if search.finds_empty_key(given) {
        return None;
    }

    for options in search.candidates() {
        if let Some(advice) = search.try_flags(&options)
            && !search.hides_empty_key(&options)
        {
            return Some(advice);
        }
    }

    None
}

struct Search<'a> {
    sample: &'a Sample,

    /// The flags with which the file was rejected.
    given: &'a ReadOptions,

    /// The bytes that all attempts have read together. A reader's `recording` is a copy of what it has read.
    bytes_read: usize,
}

/// The result of reading only the first record of the sample.
struct FirstRecord {
    /// The reader, which now knows the format and the first record.
    lines: Lines,

    is_valid: bool,
}

impl Search<'_> {
    /// Reads the sample with these options. Returns the advice to use them, if there are records and all are valid.
    fn try_flags(&mut self, options: &ReadOptions) -> Option<String> {
        if self.bytes_read > SEARCH_BYTES_MAX {
            return None;
        }

        let mut lines = self.open(options);
        let mut count = 0;
        let mut first_key = None;
        let mut is_valid = true;

        for result in &mut lines {
            match result {
                Ok(record) => {
                    count += 1;
                    first_key.get_or_insert(record.key);
                }
                Err(bad_line) => {
                    // A sample that is only a part of its file always ends with the error `SAMPLE_ENDS`. That one does
                    // not count against the options.
                    is_valid = bad_line.what.ends_with(SAMPLE_ENDS);
                    break;
                }
            }
        }
        self.bytes_read += lines.recording().bytes();

        if !is_valid {
            return None;
        }

        // Without any record there is no first key, and no advice.
        let first = shortened(&first_key?);
        let part = if self.sample.is_whole { "the file" } else { "the start of the file" };
        let format = lines.interpretation().format.in_words();
        let records = counted(count, "record", "records");
        let flags = options.flags();
        let how = if flags.is_empty() { format!("leave out {}", self.given.flags()) } else { format!("use {flags}") };

        Some(format!("to read {part} as {format} ({records}, first key {first:?}), {how}"))
    }

    /// Whether a record of the sample has an empty key with these options.
    fn finds_empty_key(&mut self, options: &ReadOptions) -> bool {
        let mut lines = self.open(options);
        let is_found = lines.any(|result| result.is_err_and(|bad_line| bad_line.what.starts_with(EMPTY_KEY)));
        self.bytes_read += lines.recording().bytes();

        is_found
    }

    /// Whether a key of two parts only hides that its first part is empty in some record. For example, `--key id,name`
    /// would accept a row that lacks its `id`, under the key `/Ann`.
    fn hides_empty_key(&mut self, options: &ReadOptions) -> bool {
        let [first_part, _] = &options.key[..] else { return false };

        self.finds_empty_key(&ReadOptions { key: vec![first_part.clone()], ..options.clone() })
    }

    fn open(&self, options: &ReadOptions) -> Lines {
        Lines::from_text("", self.sample.text(), options.clone())
    }

    fn read_first(&self, options: &ReadOptions) -> FirstRecord {
        let mut lines = self.open(options);
        let is_valid = matches!(lines.next(), Some(Ok(_)));

        FirstRecord { lines, is_valid }
    }

    /// Returns the options to try, the likeliest first.
    fn candidates(&self) -> Vec<ReadOptions> {
        let given = self.given;

        // The options without any flag that controls parsing.
        let bare = ReadOptions {
            bucket: given.bucket.clone(),
            value_bytes_max: given.value_bytes_max,
            ..ReadOptions::default()
        };

        // If even the first record fails, the given flags may have forced the wrong format.
        let first = self.read_first(given);
        let format = if first.is_valid {
            first.lines.interpretation().format
        } else {
            self.read_first(&bare).lines.interpretation().format
        };

        match format {
            // A table has its own guesses, whether or not its first record is valid. All other formats are JSON.
            Format::Csv | Format::Tsv | Format::Cassandra | Format::CassandraOld => self.table_candidates(),

            // The first record is valid, so a later one is probably damaged, and quite different flags would only hide
            // that. So only a small change is tried. Without `--key`, it is to read the file as a Consul export.
            _ if first.is_valid && given.key.is_empty() => self.consul_candidates(given),
            // With `--key`, it is to add a part to the key: `id` becomes `id,name`, and so on for each field.
            _ if first.is_valid => {
                let field_names = names::in_first_record(&first.lines);
                with_each_key(given, names::extended_keys(&given.key, &field_names))
            }

            // The first record is invalid. A dump or an export needs no flags, so the given ones may be the cause.
            Format::Dump | Format::Etcd => vec![bare],
            Format::Consul => vec![bare, ReadOptions { format: Some(Format::Json), ..given.clone() }],
            Format::Json | Format::Dynamodb => {
                [self.consul_candidates(&bare), self.json_candidates(&bare, format)].concat()
            }
        }
    }

    /// Returns the options to try for a CSV or TSV file: each possible key, with each way to split a row into cells.
    fn table_candidates(&self) -> Vec<ReadOptions> {
        let mut base = ReadOptions { records: None, ..self.given.clone() };

        // Drop a `--format` that fails at the first record, unless it says that cqlsh wrote the file.
        if CqlshDialect::of(base.format).is_none() && !self.read_first(&base).is_valid {
            base.format = None;
        }
        if let Some(dialect) = self.likely_cqlsh_dialect() {
            base.format = Some(dialect.format());
        }

        let HeaderGuess { delimiter, names: mut columns } = detection::guess_header(&self.sample.bytes, &base);

        // `columns` has the cells of the first row. If `--key` names one of them, that row is a header.
        let names_key = base.key.iter().any(|key| columns.iter().any(|name| rondo_text::is_word(name, key)));
        // Otherwise, if the row looks like data, the file has no header, and its first record would be lost. So the
        // advice includes `--columns c1,c2,…`.
        if base.columns.is_empty() && !names_key && names::look_like_data(&columns) {
            columns = (1..=columns.len()).map(|number| format!("c{number}")).collect();
            base.columns.clone_from(&columns);
        }

        // As given, with `--trim`, or with the guessed `--delimiter`.
        let mut ways_to_split =
            vec![base.clone(), ReadOptions { trim: true, ..base.clone() }, ReadOptions { delimiter, ..base.clone() }];

        // Many programs write TSV without regard to quotes. In CSV, a stray quote is damage.
        if delimiter == Some(b'\t') {
            ways_to_split.push(ReadOptions { no_quotes: true, ..base.clone() });
        }

        let mut keys = vec![base.key.clone()];
        // If the key works for the first row, it may only need another part to be unique. Otherwise try the columns
        // that are named like keys, and then the first columns whatever their names.
        if self.read_first(&base).is_valid {
            keys.extend(names::extended_keys(&base.key_names(), &columns));
        } else {
            keys.extend(names::likely_keys(&columns));
            keys.extend(names::fallback_keys(&columns));
        }

        let mut candidates = Vec::new();
        for key in keys {
            for way in &ways_to_split {
                candidates.push(ReadOptions { key: key.clone(), ..way.clone() });
            }
        }
        candidates
    }

    /// Returns the dialect of cqlsh, Cassandra's shell, if it explains all backslashes in the sample and there is
    /// reason to assume that cqlsh wrote the table.
    ///
    /// cqlsh escapes with backslashes in its CSV. It has two dialects, and the newer one also doubles each backslash.
    fn likely_cqlsh_dialect(&self) -> Option<CqlshDialect> {
        let rows = self.sample.bytes.split_inclusive(|byte| *byte == b'\n');
        let complete_rows = rows.filter(|row| self.sample.is_whole || row.ends_with(b"\n"));

        for delimiter in self.given.delimiter.into_iter().chain(detection::DELIMITERS) {
            let mut detector = CqlshDetector::default();
            for row in complete_rows.clone() {
                detector.observe(row, delimiter);
            }
            let Some(dialect) = detector.dialect() else { continue };

            // Either is reason enough: a quote escaped with a backslash, which only cqlsh writes, or the `--format`.
            if detector.has_escaped_quote || CqlshDialect::of(self.given.format).is_some() {
                return Some(dialect);
            }

            // The doubled backslashes of the newer dialect are evidence too. Fitting the older dialect is not, because
            // an ordinary cell such as `"C:\new"` fits it.
            if dialect == CqlshDialect::SincePython3_10 && self.given.format.is_none() {
                return Some(dialect);
            }
        }

        None
    }

    /// Returns options that read the file as a Consul export, with and without the namespace in the key.
    fn consul_candidates(&self, options: &ReadOptions) -> Vec<ReadOptions> {
        // Consul's values are base64, but so are many ordinary words. So require a field that is typical of Consul.
        let text = String::from_utf8_lossy(&self.sample.bytes).to_ascii_lowercase();
        if !["\"flags\"", "\"namespace\""].iter().any(|name| text.contains(name)) {
            return Vec::new();
        }

        let keys = vec![
            Vec::new(),
            vec!["namespace".into(), "key".into()],
            vec!["partition".into(), "namespace".into(), "key".into()],
        ];
        with_each_key(&ReadOptions { format: Some(Format::Consul), ..options.clone() }, keys)
    }

    /// Returns the options to try for a JSON file whose first record is invalid. `bare` has no flags that control
    /// parsing.
    ///
    /// They come in this order:
    ///
    /// 1. `same_key`: the user's `--key`, with another `--format` or `--records`.
    /// 2. No flags at all.
    /// 3. `likely`: the user's key with one more part, and fields that are named like keys, such as `id`.
    /// 4. `fallbacks`: the names of an object's members, any other fields, and lists that may not be the records.
    fn json_candidates(&self, bare: &ReadOptions, detected_format: Format) -> Vec<ReadOptions> {
        let ReadOptions { key, value, allow_duplicates, records, .. } = self.given.clone();
        let base = ReadOptions { key, value, allow_duplicates, ..bare.clone() };

        let mut same_key = vec![ReadOptions { format: Some(Format::Json), records: records.clone(), ..base.clone() }];
        let mut likely = Vec::new();
        let mut fallbacks = Vec::new();

        // Each `list` is a place where the records may be: the whole file, or an array or object at a JSON Pointer.
        for list in lists::find(self.sample, records.as_deref()) {
            // A DynamoDB item, such as `{"id":{"N":"7"}}`, only looks like an object whose members are records.
            if list.is_object && detected_format == Format::Dynamodb {
                continue;
            }

            for format in [None, Some(Format::Dynamodb)] {
                let options = ReadOptions { format, records: list.pointer.clone(), ..base.clone() };

                if list.is_object {
                    // Without `--key`, the names of the object's members are the keys.
                    fallbacks.push(ReadOptions { key: Vec::new(), ..options.clone() });
                    if !base.key.is_empty() {
                        same_key.push(options);
                    }
                    continue;
                }

                let field_names = names::in_first_record(&self.read_first(&options).lines);
                likely.extend(with_each_key(&options, names::extended_keys(&base.key, &field_names)));

                let with_likely_keys = with_each_key(&options, names::likely_keys(&field_names));
                // A list is unlikely if it seems to be a part of one record, or a wrapper around the records.
                if list.is_likely {
                    likely.extend(with_likely_keys);
                } else {
                    fallbacks.extend(with_likely_keys);
                }

                fallbacks.extend(with_each_key(&options, names::fallback_keys(&field_names)));
                same_key.push(options);
            }
        }

        [same_key, vec![bare.clone()], likely, fallbacks].concat()
    }
}

/// Returns a copy of the options for each value of `--key`.
fn with_each_key(options: &ReadOptions, keys: Vec<names::KeyNames>) -> Vec<ReadOptions> {
    keys.into_iter().map(|key| ReadOptions { key, ..options.clone() }).collect()
}
