//! Reads text as people save and type it: files, request bodies, headers, flags and variables. It also
//! words the counts in messages.
//!
//! - **U1** A spelling that can mean only one thing is understood.
//! - **U2** A spelling that can mean two things is refused, such as `1M` or `1,500`.
//! - **U3** Keys, values and names are no words. They keep their letter case and their white space.

mod encoding;
mod hex;
mod media_type;
mod parts;
mod plural;
mod quantities;
mod reader;
mod terminal;
mod words;

pub use encoding::{Decoder, TextError, decode, without_mark};
pub use hex::push_hex;
pub use media_type::is_json;
pub use parts::Container;
pub use plural::{agreeing, counted};
pub use quantities::{duration, duration_in, size, whole};
pub use reader::{Reader, read_file, read_pem};
pub use terminal::{printable, printable_lines};
pub use words::{boolean, is_word, trim, word};
