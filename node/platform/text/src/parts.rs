//! Reads a JSON object or array one *part* at a time: a member of the object, or an item of the array.
//!
//! Parsing a whole request into a tree would allocate memory before any limit is checked. Here the caller sees each
//! part as it is read, and can refuse the input, for example for having too many parts, before more is built.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};

/// The kind of JSON value whose parts are to be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Container {
    /// An object, whose parts have names.
    Object,
    /// An array, whose parts have no names.
    Array,
}

impl Container {
    /// Reads a value of this kind from `reader`, and passes each part to `visit`, with its name if it has one.
    ///
    /// # Errors
    /// The first error of `visit`, which stops the reading. For wrong syntax or a wrong type, the result of `invalid`.
    pub fn each<'a, D: Deserializer<'a>, N: Deserialize<'a>, V: Deserialize<'a>, E>(
        self,
        reader: D,
        mut visit: impl FnMut(Option<N>, V) -> Result<(), E>,
        invalid: impl FnOnce(D::Error) -> E,
    ) -> Result<(), E> {
        // A serde visitor can return only the deserialiser's own type of error, so the caller's error is kept here.
        let mut refusal = None;
        let visitor = PartVisitor {
            container: self,
            visit: &mut |name, part| {
                visit(name, part).map_err(|error| {
                    refusal = Some(error);
                    Refused
                })
            },
        };

        // After a refusal, the deserialiser's error is only a placeholder, which is replaced with the caller's below.
        let read = match self {
            Self::Object => reader.deserialize_map(visitor),
            Self::Array => reader.deserialize_seq(visitor),
        };

        read.map_err(|error| match refusal {
            Some(refusal) => refusal,
            None => invalid(error),
        })
    }
}

/// The caller has refused a part.
struct Refused;

/// The serde visitor that passes each part to the caller.
struct PartVisitor<'f, N, V> {
    container: Container,
    visit: &'f mut dyn FnMut(Option<N>, V) -> Result<(), Refused>,
}

impl<'a, N: Deserialize<'a>, V: Deserialize<'a>> Visitor<'a> for PartVisitor<'_, N, V> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.container {
            Container::Object => f.write_str("an object"),
            Container::Array => f.write_str("an array"),
        }
    }

    fn visit_map<A: MapAccess<'a>>(self, mut members: A) -> Result<(), A::Error> {
        while let Some((name, member)) = members.next_entry()? {
            (self.visit)(Some(name), member).map_err(|Refused| Error::custom("refused"))?;
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut items: A) -> Result<(), A::Error> {
        while let Some(item) = items.next_element()? {
            (self.visit)(None, item).map_err(|Refused| Error::custom("refused"))?;
        }
        Ok(())
    }
}
