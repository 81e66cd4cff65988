//! Finds flags for a file that was refused. They are guessed from its shape, and given only if the reader accepts the
//! sample with them. A guess is never loaded by itself: only the user knows which field is the key.

mod lists;
mod names;

use rondo_text::counted;

use super::arguments::{Format, ReadOptions};
use super::cassandra::{Python, Signs};
use super::lines::Lines;
use super::record::EMPTY_KEY;
use super::sample::{SAMPLE_ENDS, Sample};
use super::table;
use crate::bulk::input::fields::short;

/// The search ends after it has read this much, so that a refusal stays quick.
const SEARCH_BYTES_MAX: usize = 32 << 20;

/// Returns a sentence that ends with the flags. They replace all given flags that say how the file is read.
pub(super) fn advise(sample: &Sample, given: &ReadOptions) -> Option<String> {
    let mut search = Search { sample, given, bytes_read: 0 };
    // Then the cause is damage, or something that the sample does not show.
    if given.format == Some(Format::Dump) || search.attempt(given).is_some() {
        return None;
    }
    // The record needs a key. Any flag would give all other records another one.
    if search.finds_empty_key(given) {
        return None;
    }
    search.candidates().iter().find_map(|options| search.attempt(options).filter(|_| !search.hides_empty_key(options)))
}

struct Search<'a> {
    sample: &'a Sample,
    given: &'a ReadOptions,
    bytes_read: usize,
}

impl Search<'_> {
    /// Returns the advice for these options, if the sample has records and all are good.
    fn attempt(&mut self, options: &ReadOptions) -> Option<String> {
        if self.bytes_read > SEARCH_BYTES_MAX {
            return None;
        }
        let (mut lines, mut count, mut first) = (self.open(options), 0, None);
        let end = lines.try_for_each(|record| {
            record.map(|record| {
                count += 1;
                first.get_or_insert(record.key);
            })
        });
        self.bytes_read += lines.recording().bytes();
        let first = short(&first.filter(|_| end.err().is_none_or(|bad| bad.what.ends_with(SAMPLE_ENDS)))?);
        let part = if self.sample.is_whole { "the file" } else { "the start of the file" };
        let (format, records) = (lines.reading().format.in_words(), counted(count, "record", "records"));
        let flags = options.flags();
        let how = if flags.is_empty() { format!("leave out {}", self.given.flags()) } else { format!("use {flags}") };
        Some(format!("to read {part} as {format} ({records}, first key {first:?}), {how}"))
    }

    fn finds_empty_key(&mut self, options: &ReadOptions) -> bool {
        let mut lines = self.open(options);
        let is_found = lines.any(|record| record.is_err_and(|bad| bad.what.starts_with(EMPTY_KEY)));
        self.bytes_read += lines.recording().bytes();
        is_found
    }

    /// Whether a key of two parts is accepted only because the second one fills an empty first one.
    fn hides_empty_key(&mut self, options: &ReadOptions) -> bool {
        let [first, _] = &options.key[..] else { return false };
        self.finds_empty_key(&ReadOptions { key: vec![first.clone()], ..options.clone() })
    }

    fn open(&self, options: &ReadOptions) -> Lines {
        Lines::of_text("", self.sample.text(), options.clone())
    }

    /// Reads the first record, and tells whether it is good.
    fn begin(&self, options: &ReadOptions) -> (Lines, bool) {
        let mut lines = self.open(options);
        let is_good = matches!(lines.next(), Some(Ok(_)));
        (lines, is_good)
    }

    /// The options to try, the likeliest first.
    fn candidates(&self) -> Vec<ReadOptions> {
        let given = self.given;
        let ReadOptions { bucket, value_bytes_max, .. } = given.clone();
        let bare = ReadOptions { bucket, value_bytes_max, ..ReadOptions::default() };
        let (lines, begins_well) = self.begin(given);
        let format = if begins_well { lines.reading() } else { self.begin(&bare).0.reading() }.format;
        match format {
            Format::Csv | Format::Tsv | Format::Cassandra | Format::CassandraOld => self.for_table(),
            // The file is what it was taken for. Another reading would only hide a damaged record.
            _ if begins_well && given.key.is_empty() => self.for_consul(given),
            _ if begins_well => with_keys(given, names::longer(&given.key, &names::of_json(&lines))),
            Format::Dump | Format::Etcd => vec![bare],
            Format::Consul => vec![bare, ReadOptions { format: Some(Format::Json), ..given.clone() }],
            Format::Json | Format::Dynamodb => [self.for_consul(&bare), self.for_json(&bare, format)].concat(),
        }
    }

    fn for_table(&self) -> Vec<ReadOptions> {
        let mut given = ReadOptions { records: None, ..self.given.clone() };
        if Python::of(given.format).is_none() && !self.begin(&given).1 {
            given.format = None;
        }
        given.format = self.cqlsh().map(Python::format).or(given.format);
        let (delimiter, mut columns) = table::likely_header(&self.sample.bytes, &given);
        let has_key = given.key.iter().any(|key| columns.iter().any(|name| rondo_text::is_word(name, key)));
        // A first row that is a record would be lost as a header.
        if given.columns.is_empty() && !has_key && names::look_like_data(&columns) {
            columns = (1..=columns.len()).map(|number| format!("c{number}")).collect();
            given.columns.clone_from(&columns);
        }
        let mut ways = vec![given.clone(), ReadOptions { trim: true, ..given.clone() }];
        ways.push(ReadOptions { delimiter, ..given.clone() });
        // In CSV, a stray quote is damage. Many programs write TSV without regard to quotes.
        ways.extend((delimiter == Some(b'\t')).then(|| ReadOptions { no_quotes: true, ..given.clone() }));
        let keys = match self.begin(&given).1 {
            true => names::longer(&given.key_names(), &columns),
            false => [names::likely(&columns), names::any(&columns)].concat(),
        };
        let keys = [given.key.clone()].into_iter().chain(keys);
        keys.flat_map(|key| ways.iter().map(move |way| ReadOptions { key: key.clone(), ..way.clone() })).collect()
    }

    /// The cqlsh that explains all backslashes of the sample. `"C:\new"` alone is no reason to assume one.
    fn cqlsh(&self) -> Option<Python> {
        let rows = self.sample.bytes.split_inclusive(|byte| *byte == b'\n');
        let rows = rows.filter(|row| self.sample.is_whole || row.ends_with(b"\n"));
        self.given.delimiter.into_iter().chain(table::DELIMITERS).find_map(|delimiter| {
            let mut signs = Signs::default();
            rows.clone().for_each(|row| signs.see(row, delimiter));
            let is_certain = signs.has_escaped_quote || Python::of(self.given.format).is_some();
            let is_likely = |python| python == Python::Since3_10 && self.given.format.is_none();
            signs.writer().filter(|python| is_certain || is_likely(*python))
        })
    }

    /// Many words are valid base64, so only a field of Consul is a reason to decode them.
    fn for_consul(&self, options: &ReadOptions) -> Vec<ReadOptions> {
        let text = String::from_utf8_lossy(&self.sample.bytes).to_ascii_lowercase();
        if !["\"flags\"", "\"namespace\""].iter().any(|name| text.contains(name)) {
            return Vec::new();
        }
        let keys = ["", "namespace key", "partition namespace key"];
        let keys = keys.map(|names| names.split_whitespace().map(String::from).collect());
        with_keys(&ReadOptions { format: Some(Format::Consul), ..options.clone() }, keys.into())
    }

    /// Tries the user's key in every list, then the fields that are named like keys, and then all others.
    fn for_json(&self, bare: &ReadOptions, recognised: Format) -> Vec<ReadOptions> {
        let ReadOptions { key, value, allow_duplicates, records, .. } = self.given.clone();
        let named = ReadOptions { key, value, allow_duplicates, ..bare.clone() };
        let mut same = vec![ReadOptions { format: Some(Format::Json), records: records.clone(), ..named.clone() }];
        let (mut likely, mut any) = (Vec::new(), Vec::new());
        let lists = lists::find(self.sample, records.as_deref()).into_iter();
        // The attributes of an item look like an object of records.
        for list in lists.filter(|list| !list.is_object || recognised != Format::Dynamodb) {
            for format in [None, Some(Format::Dynamodb)] {
                let options = ReadOptions { format, records: list.pointer.clone(), ..named.clone() };
                let names = names::of_json(&self.begin(&options).0);
                if list.is_object {
                    any.push(ReadOptions { key: Vec::new(), ..options.clone() });
                } else {
                    likely.extend(with_keys(&options, names::longer(&named.key, &names)));
                    let rank = if list.is_likely { &mut likely } else { &mut any };
                    rank.extend(with_keys(&options, names::likely(&names)));
                    any.extend(with_keys(&options, names::any(&names)));
                }
                same.extend((!list.is_object || !named.key.is_empty()).then_some(options));
            }
        }
        [same, vec![bare.clone()], likely, any].concat()
    }
}

fn with_keys(options: &ReadOptions, keys: Vec<Vec<String>>) -> Vec<ReadOptions> {
    keys.into_iter().map(|key| ReadOptions { key, ..options.clone() }).collect()
}
