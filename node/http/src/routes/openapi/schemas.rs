//! Derives the JSON schemas of the OpenAPI document from the Rust types of requests and responses.
//!
//! `schemars` generates them, and turns the types' doc comments into descriptions. A request is described as the server
//! reads it, and a response as the server writes it. The body of a new route must be added to a list in [`derived`].

use rondo_api::{admin, backup, buckets, listing, nodes, transfers, versions};
use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value};

use crate::routes::admin::{changes, drain, log, losses, recover, repair, tokens, upgrade};

/// The schemas of these types, and of all that they contain.
macro_rules! derive {
    ($settings:expr, $($shape:ty),+ $(,)?) => {{
        let mut generator = generator($settings);
        $(generator.subschema_for::<$shape>();)+
        generator.take_definitions(true)
    }};
}

/// The schemas of all requests and responses, by name.
pub(super) fn derived() -> Map<String, Value> {
    let mut schemas = derive! {
        SchemaSettings::draft2020_12().for_deserialize(),
        changes::Join, changes::Leave, changes::Remove, changes::Replace, changes::Stay, changes::Weight, changes::Zone,
        drain::DrainWanted, log::Level, recover::Recover, repair::RepairRequest, tokens::TokenRequest,
        upgrade::UpgradeWanted, crate::routes::admin::Regions, losses::AcceptLoss,
    };

    schemas.extend(derive! {
        SchemaSettings::draft2020_12().for_serialize().with_transform(RecursiveTransform(tighten_response)),
        rondo_api::AccessTokens, rondo_api::Cluster, rondo_api::Drained, rondo_api::Hints, rondo_api::KeyPlacement,
        rondo_api::NewAccessToken, rondo_api::Readiness, rondo_api::Repair, rondo_api::Staleness,
        admin::AcceptedChange, admin::Events, admin::Log, admin::PlannedChange, admin::RecoveryLosses,
        rondo_api::conversions::ConversionPlan, rondo_api::conversions::ConversionStatus,
        admin::AcceptedLoss, backup::BackupFinding,
        backup::BackupList, backup::Definitions, backup::LastBackup, buckets::BucketList, listing::Page, nodes::Nodes,
        rondo_api::Problem, rondo_api::Ring, repair::StartedRepair, transfers::Transfers,
        rondo_api::defaults::DefaultsChange, rondo_api::indexes::IndexList, versions::Replicas, versions::SiblingList,
    });
    schemas
}

fn generator(mut settings: SchemaSettings) -> SchemaGenerator {
    settings.definitions_path = "/components/schemas".into();
    settings.with_transform(RecursiveTransform(remove_rust_details)).into_generator()
}

/// Describes a response exactly as this release writes it: with no fields other than those listed, and without the
/// defaults, which exist only so that a client can read the responses of earlier releases.
fn tighten_response(schema: &mut Schema) {
    schema.remove("default");
    if schema.get("properties").is_some() && schema.get("additionalProperties").is_none() {
        schema.insert("additionalProperties".into(), false.into());
    }
}

/// Removes what is specific to Rust: formats such as `uint16`, which client generators do not know, and the line breaks
/// that doc comments have in the middle of sentences.
fn remove_rust_details(schema: &mut Schema) {
    if schema.get("format").is_some_and(|format| format != "date-time") {
        schema.remove("format");
    }
    if let Some(Value::String(text)) = schema.get_mut("description") {
        *text = text.replace('\n', " ");
    }
}
