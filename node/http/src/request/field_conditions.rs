//! The condition that fields of the stored JSON have certain values: `if_field` with `eq`, or `if_fields` in a line.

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

/// Reads the tests of a plain request. The first `eq` belongs to the first `if_field`, and so on.
pub(crate) fn of_query(query: &Query<'_>) -> Result<Vec<FieldTest>, Problem> {
    let (pointers, values) = (Vec::from_iter(query.all("if_field")), Vec::from_iter(query.all("eq")));
    if let Some(pointer) = pointers.get(values.len()) {
        return Err(Problem::parameter(
            "if_field",
            pointer,
            "if_field together with eq, which gives the expected value",
        ));
    }
    if let Some(value) = values.get(pointers.len()) {
        return Err(Problem::parameter("eq", value, "one eq for each if_field"));
    }
    if let Some(pointer) = pointers.get(Condition::FIELDS_MAX) {
        return Err(Problem::parameter("if_field", pointer, format!("up to {} fields", Condition::FIELDS_MAX)));
    }
    pointers.into_iter().zip(values).map(|(pointer, value)| test(query, pointer, value)).collect()
}

/// As in a query, `42` stands for the number and the text, unless the client says that it sends JSON.
fn test(query: &Query<'_>, pointer: &str, value: &str) -> Result<FieldTest, Problem> {
    if FieldTest::new(pointer, &["null"]).is_none() {
        return Err(Problem::parameter("if_field", pointer, "a JSON Pointer such as /status"));
    }
    let (text, is_typed) = (Value::from(value).to_string(), query.has("typed"));
    let may_be_word = value.trim() == value && !value.starts_with(['"', '[', '{', '\u{feff}']);
    let test = match is_typed {
        true => FieldTest::new(pointer, &[value]),
        false if may_be_word => {
            FieldTest::new(pointer, &[value, text.as_str()]).or_else(|| FieldTest::new(pointer, &[&text]))
        }
        false => FieldTest::new(pointer, &[&text]),
    };
    let allowed = if is_typed { "with typed=true, JSON" } else { "a value" };
    test.ok_or_else(|| {
        Problem::parameter("eq", value, format!("{allowed} of up to {} bytes", FieldTest::VALUE_BYTES_MAX))
    })
}

/// Gives the request these tests, if its bucket, the cluster and its access token allow them. `name` is their parameter.
pub(crate) fn set(
    node: &impl NodeFacts,
    asked: &mut ObjectRequest,
    name: &str,
    tests: &[FieldTest],
) -> Result<(), Problem> {
    let Some(first) = tests.first() else { return Ok(()) };
    // In an eventual bucket, two replicas could each pass the same test.
    if !asked.bucket.is_linearizable() {
        return Err(Problem::parameter(name, first.pointer(), format!("{name} in a linearizable bucket only")));
    }
    if node.cluster_version()? < ClusterVersion::RICH_UPDATES {
        let allowed = format!("{name} once the upgrade of the cluster is finished");
        return Err(Problem::parameter(name, first.pointer(), allowed));
    }
    // The status of the answer tells something of the stored value.
    if let Some(sender) = asked.client.sender() {
        access::require(sender, Scope::Read, asked.key.bucket())?;
    }
    asked.document.if_fields = tests.into();
    Ok(())
}

/// The one condition of a request: that on its fields, or the other one that it has.
pub(crate) fn or(asked: &ObjectRequest, other: Option<Condition>) -> Result<Option<Condition>, Problem> {
    match (&asked.document.if_fields[..], other) {
        ([], other) => Ok(other),
        (tests, None) => Ok(Some(Condition::Fields(tests.into()))),
        ([first, ..], Some(_)) => {
            Err(Problem::parameter("if_field", first.pointer(), "a condition on fields or on versions, not both"))
        }
    }
}
