//! Placeholder types for the schemas of `/openapi.json` that are not derived from a Rust type.
//!
//! A field selects one with `#[schemars(with = "…")]`, and its schema is then a `$ref` to the schema of that name.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator};

/// Defines a unit struct for each name, whose schema is a reference to `#/components/schemas/NAME`.
macro_rules! references {
    ($($name:ident),+) => {$(
        #[doc = concat!("The schema `", stringify!($name), "`.")]
        #[derive(Debug)]
        pub struct $name;

        impl JsonSchema for $name {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                Schema::new_ref(concat!("#/components/schemas/", stringify!($name)).into())
            }
        }
    )+};
}

references!(BucketName, BucketProperties, Context, ETag, Key, NodeId, ProblemType);
