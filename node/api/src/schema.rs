//! References to the schemas that `/openapi.json` has no types for. A field names one with `#[schemars(with = "…")]`.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator};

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
