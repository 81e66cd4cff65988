//! Reads text as people save and type it: files, request bodies, headers, flags and environment variables. The server,
//! the command line and the Rust client share these parsers, so that they accept the same spellings.
//!
//! Start with `words.rs` for keywords such as `quorum`, and `quantities.rs` for numbers, durations and sizes.
//! `encoding.rs` and `reader.rs` convert files to UTF-8, and `parts.rs` reads JSON one level at a time. A few helpers
//! write text instead: `plural.rs`, `terminal.rs` and `hex.rs`.
//!
//! - **U1** A spelling that can mean only one thing is understood.
//! - **U2** A spelling that can mean two things is refused, such as `1M` or `1,500`.
//! - **U3** Keys, values and names are never normalised as keywords are. They keep their letter case and white space.

mod encoding;
mod hex;
mod media_type;
mod parts;
mod plural;
mod quantities;
mod reader;
mod terminal;
mod words;

pub use encoding::{Decoder, TextError, decode, without_byte_order_mark};
pub use hex::push_hex;
pub use media_type::is_json;
pub use parts::Container;
pub use plural::{agreeing, counted};
pub use quantities::{duration, duration_in, size, whole};
pub use reader::{Reader, read_file, read_pem};
pub use terminal::{printable, printable_lines};
pub use words::{boolean, is_word, trim, word};
