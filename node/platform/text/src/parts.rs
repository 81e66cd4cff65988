//! Reads one level of JSON, so that the caller can refuse it before more is built.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};

/// A value that has parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Container {
    /// Its parts have names.
    Object,
    /// Its parts have none.
    Array,
}

impl Container {
    /// Passes each part to `visit`, until that fails. `invalid` describes a wrong syntax or type.
    pub fn each<'a, D: Deserializer<'a>, N: Deserialize<'a>, V: Deserialize<'a>, E>(
        self,
        reader: D,
        mut visit: impl FnMut(Option<N>, V) -> Result<(), E>,
        invalid: impl FnOnce(D::Error) -> E,
    ) -> Result<(), E> {
        let mut refusal = None;
        let parts = Parts(self, &mut |name, part| visit(name, part).map_err(|error| refusal = Some(error)));
        let read = if self == Self::Object { reader.deserialize_map(parts) } else { reader.deserialize_seq(parts) };
        read.map_err(|error| refusal.unwrap_or_else(|| invalid(error)))
    }
}

struct Parts<'f, N, V>(Container, &'f mut dyn FnMut(Option<N>, V) -> Result<(), ()>);

impl<'a, N: Deserialize<'a>, V: Deserialize<'a>> Visitor<'a> for Parts<'_, N, V> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0 == Container::Object { "an object" } else { "an array" })
    }

    fn visit_map<A: MapAccess<'a>>(self, mut members: A) -> Result<(), A::Error> {
        while let Some((name, member)) = members.next_entry()? {
            self.1(Some(name), member).map_err(|()| Error::custom("refused"))?;
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut items: A) -> Result<(), A::Error> {
        while let Some(item) = items.next_element()? {
            self.1(None, item).map_err(|()| Error::custom("refused"))?;
        }
        Ok(())
    }
}
