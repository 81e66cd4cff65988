//! Makes a write conditional on fields of the stored JSON, as in `?if_field=/status&eq=open`.
//!
//! Each pair of a JSON Pointer and an expected value is a [`FieldTest`]. A line of a batch has them in `if_fields`.
//! [`of_query`] parses the tests, [`set`] attaches them to the request, and [`combined_condition`] makes them the write's condition.

use rondo_ring::ClusterVersion;
use rondo_server::Scope;
use rondo_storage::store::Condition;
use rondo_storage::versions::document::FieldTest;
use serde_json::Value;

use crate::auth::access;
use crate::problem::Problem;
use crate::request::query::Query;
use crate::routes::kv::objects::ObjectRequest;
use crate::routes::kv::request::NodeFacts;

/// Reads the tests in the query parameters. The first `eq` belongs to the first `if_field`, and so on.
pub(crate) fn of_query(query: &Query<'_>) -> Result<Vec<FieldTest>, Problem> {
    let pointers = Vec::from_iter(query.all("if_field"));
    let values = Vec::from_iter(query.all("eq"));

    // Each of these errors quotes the first parameter that is one too many.
    if let Some(pointer) = pointers.get(values.len()) {
        let allowed = "if_field together with eq, which gives the expected value";
        return Err(Problem::parameter("if_field", pointer, allowed));
    }
    if let Some(value) = values.get(pointers.len()) {
        return Err(Problem::parameter("eq", value, "one eq for each if_field"));
    }
    if let Some(pointer) = pointers.get(Condition::FIELDS_MAX) {
        return Err(Problem::parameter("if_field", pointer, format!("up to {} fields", Condition::FIELDS_MAX)));
    }

    pointers.into_iter().zip(values).map(|(pointer, value)| field_test(query, pointer, value)).collect()
}

/// Builds the test for one `if_field` and its `eq`. With the flag `typed`, the value must be JSON.
///
/// `FieldTest::new` takes a list of JSON texts, any of which the field may equal. It returns `None` if the pointer or
/// one of the texts is invalid.
fn field_test(query: &Query<'_>, pointer: &str, value: &str) -> Result<FieldTest, Problem> {
    // `null` is a valid value, so this can fail only because of the pointer.
    if FieldTest::new(pointer, &["null"]).is_none() {
        return Err(Problem::parameter("if_field", pointer, "a JSON Pointer such as /status"));
    }

    let is_typed = query.has("typed");
    let test = if is_typed { FieldTest::new(pointer, &[value]) } else { untyped_test(pointer, value) };

    test.ok_or_else(|| {
        let allowed = if is_typed { "with typed=true, JSON" } else { "a value" };
        Problem::parameter("eq", value, format!("{allowed} of up to {} bytes", FieldTest::VALUE_BYTES_MAX))
    })
}

/// Builds the test for a value whose JSON type the client has not stated. As in an index query, `42` then matches both
/// the number and the string.
fn untyped_test(pointer: &str, value: &str) -> Option<FieldTest> {
    let as_string = Value::from(value).to_string();

    // A bare number, boolean or null matches both as that literal and as a string. For any other word, the first
    // `FieldTest::new` fails because the word is not JSON, and only the string is tested.
    let may_be_literal = value.trim() == value && !value.starts_with(['"', '[', '{', '\u{feff}']);
    if may_be_literal && let Some(test) = FieldTest::new(pointer, &[value, as_string.as_str()]) {
        return Some(test);
    }
    FieldTest::new(pointer, &[&as_string])
}

/// Attaches the tests to the request, if its bucket, the cluster version and its access token allow them. `name` is the
/// parameter or field that has them, for the error.
pub(crate) fn set(
    node: &impl NodeFacts,
    request: &mut ObjectRequest,
    name: &str,
    tests: &[FieldTest],
) -> Result<(), Problem> {
    let Some(first) = tests.first() else { return Ok(()) };

    // In an eventual bucket, two replicas could each pass the same test.
    if !request.bucket.is_linearizable() {
        return Err(Problem::parameter(name, first.pointer(), format!("{name} in a linearizable bucket only")));
    }

    // Conditions on fields begin with this cluster version.
    if node.cluster_version()? < ClusterVersion::RICH_UPDATES {
        let allowed = format!("{name} once the upgrade of the cluster is finished");
        return Err(Problem::parameter(name, first.pointer(), allowed));
    }

    // The status of the response reveals something about the stored value, so the client must be allowed to read it.
    if let Some(sender) = request.client.sender() {
        access::require(sender, Scope::Read, request.key.bucket())?;
    }

    request.document.if_fields = tests.into();
    Ok(())
}

/// The condition of a write: its field tests, or else its condition on versions. A write that has both is refused.
pub(crate) fn combined_condition(
    request: &ObjectRequest,
    on_versions: Option<Condition>,
) -> Result<Option<Condition>, Problem> {
    let tests = &request.document.if_fields[..];
    let Some(first) = tests.first() else { return Ok(on_versions) };

    if on_versions.is_some() {
        return Err(Problem::parameter("if_field", first.pointer(), "a condition on fields or on versions, not both"));
    }
    Ok(Some(Condition::Fields(tests.into())))
}
