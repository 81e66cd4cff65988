//! Finds out whether a JSON file for `rondo load` lacks records, for example because it was cut off.
//!
//! Two kinds of file say how many records they have, and whether more follow on another page:
//!
//! - A *dump* is Rondo's own export. Each of its records has a field `op`, and it closes with an *end line*, such as
//!   `{"end":true,"count":2}`.
//! - A page of another store's *export* is wrapped in an *envelope*, such as `{"kvs":[…],"count":2}`.
//!
//! The JSON reader reports each record, end line and envelope here, and finally calls `why_incomplete`. Files can be
//! concatenated, so the counting starts again after each end line or envelope. A file of *plain* records, which belong
//! to neither kind, gives no evidence and counts as complete.

use rondo_text::counted;

use crate::bulk::load::arguments::Format;
use crate::bulk::load::exports::Page;

const NO_END_LINE: &str = "the dump has no end line";

/// The evidence so far on whether a file is complete.
pub(super) struct Completeness {
    /// The number of records since the last end line or envelope, including invalid ones.
    records: u64,

    /// How many of these records are lines of a dump.
    dump_lines: u64,

    /// The message for the first count that was wrong. Nothing later in the file can make up for it.
    wrong_count: Option<String>,

    /// Why the file would be incomplete if it ended here.
    unfinished: Option<&'static str>,
}

impl Completeness {
    /// With `--format dump`, even a file without records needs an end line.
    pub(super) fn new(given_format: Option<Format>) -> Self {
        let unfinished = (given_format == Some(Format::Dump)).then_some(NO_END_LINE);
        Self { records: 0, dump_lines: 0, wrong_count: None, unfinished }
    }

    /// Counts a record of any kind.
    pub(super) fn count_record(&mut self) {
        self.records += 1;
    }

    /// Notes that a record is a line of a dump, which an end line must follow. The reader also calls `count_record` for
    /// it.
    pub(super) fn count_dump_line(&mut self) {
        self.dump_lines += 1;
        self.unfinished = Some(NO_END_LINE);
    }

    /// Notes the end line of a dump. The caller then passes its count to [`compare_count`](Self::compare_count).
    pub(super) fn see_end_line(&mut self, has_next_page: bool) {
        self.unfinished = has_next_page.then_some("the end line points to another page");
    }

    /// Notes the envelope of an export, after its records.
    pub(super) fn end_page(&mut self, page: &Page) {
        self.unfinished = page.has_next.then_some("the export says that more records follow");
        self.compare_count(page.count, "the export");
    }

    /// Compares the number of records with `stated_count`, and starts counting again. `counter` names the source of
    /// that count for the message, such as "the end line".
    pub(super) fn compare_count(&mut self, stated_count: Option<u64>, counter: &str) {
        let records = std::mem::take(&mut self.records);
        let dump_lines = std::mem::take(&mut self.dump_lines);
        let Some(count) = stated_count else { return };

        // Either number may match. If 3 plain records are followed by a dump of 2, `records` is 5, but the end line
        // rightly counts only the 2 `dump_lines`.
        if count == records || count == dump_lines {
            return;
        }

        let records = counted(records, "record", "records");
        self.wrong_count.get_or_insert(format!("the file has {records}, but {counter} counts {count}"));
    }

    /// Returns the reason why the file is incomplete, assuming that it has ended.
    pub(super) fn why_incomplete(&self) -> Option<String> {
        self.wrong_count.clone().or(self.unfinished.map(String::from))
    }
}
