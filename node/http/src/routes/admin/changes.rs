//! The JSON bodies of the requests that change the membership, such as `POST /v1/admin/leave`.
//!
//! Each body implements [`ChangeBody`], which validates it and translates it into a topology [`Change`]. The shared
//! handler in `admin.rs` then plans or requests that change. Operators identify members by name or id, and [`Members`]
//! looks them up.
//!
//! A *lost* member is one that has been removed while it was down. It stays in the topology until its partitions have
//! moved to other members.

use rondo_config::is_name;
use rondo_ring::regions::{full_zone, zone_within};
use rondo_ring::topology::{Change, Role};
use rondo_ring::{Member, NodeId, TopologyMember, View};
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::problem::{Kind, Problem};

/// An error response quotes at most this many characters of an unknown name.
const QUOTED_CHARS_MAX: usize = 100;

/// A change, and the member that it is about.
pub(super) type MemberChange<'a> = (&'a TopologyMember, Change);

/// The body of a request for a change.
pub(crate) trait ChangeBody: DeserializeOwned {
    /// The last part of the path.
    const COMMAND: &'static str;
    /// Examples of a valid body, which the response to an invalid body shows.
    const ALLOWED: &'static str;

    /// Returns the requested change. Refuses members that do not exist, and values that are out of range.
    fn change<'a>(&self, members: &Members<'a>) -> Result<MemberChange<'a>, Problem>;
}

/// The members that a request can name.
pub(crate) struct Members<'a>(pub(super) &'a View);

impl<'a> Members<'a> {
    /// Finds a member by its name or id.
    fn find(&self, given: &str) -> Option<&'a TopologyMember> {
        let id = given.parse::<NodeId>().ok();
        let members = self.0.topology().members().iter();
        let matching = members.filter(|member| member.name == given || Some(member.id) == id);

        // A lost member can have the same name as its replacement. Prefer a member that is not lost, and then a match
        // by name to a match by id.
        matching.min_by_key(|member| (member.role == Role::Lost, member.name != given))
    }

    /// Finds the member with the name or id `given`. `field` is the JSON field that has this value, for the error.
    pub(super) fn named(&self, field: &str, given: &str) -> Result<&'a TopologyMember, Problem> {
        self.find(given).ok_or_else(|| self.no_such_member(field, given, "no member has this name or id"))
    }

    /// Finds the member that the optional field `node` names. Without the field, it returns this node.
    pub(super) fn named_or_this(&self, node: Option<&str>) -> Result<&'a TopologyMember, Problem> {
        match node {
            Some(given) => self.named("node", given),
            None => self.this(),
        }
    }

    /// Like [`named`](Self::named). If no member has the name but a region has, returns all its members.
    pub(super) fn all_named(&self, field: &str, given: &str) -> Result<Vec<NodeId>, Problem> {
        let of_region = Vec::from_iter(self.0.topology().members_in(given).map(|member| member.id));
        match self.named(field, given) {
            Err(_) if !of_region.is_empty() => Ok(of_region),
            found => found.map(|member| vec![member.id]),
        }
    }

    /// The member that has received the request.
    pub(super) fn this(&self) -> Result<&'a TopologyMember, Problem> {
        let missing = || Problem::new(Kind::NoSuchMember, "this node is no longer a member");
        self.0.topology().member(self.0.this()).ok_or_else(missing)
    }

    /// A 404 that quotes the unknown name and lists the members.
    fn no_such_member(&self, field: &str, given: &str, why: &str) -> Problem {
        let given: String = given.chars().take(QUOTED_CHARS_MAX).collect();

        let members = self.0.topology().members().iter().filter(|member| member.role != Role::Lost);
        let mut names: Vec<&str> = members.map(|member| member.name.as_str()).collect();
        names.sort_unstable();
        let names = names.join(", ");

        let problem = Problem::new(Kind::NoSuchMember, format!("{field}: {given:?}: {why}; members: {names}"));
        problem.naming(field, &given).allowing(names)
    }
}

/// A member transfers its partitions to the others, and leaves the cluster.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "LeaveWanted", extend("example" = {"node": "n2"}))]
pub(crate) struct Leave {
    /// Name or id of a member. Default: the node that receives the request.
    #[schemars(length(min = 1))]
    node: Option<String>,
}

impl ChangeBody for Leave {
    const COMMAND: &'static str = "leave";
    const ALLOWED: &'static str = r#"{} for this node, or {"node":"n2"}"#;

    fn change<'a>(&self, members: &Members<'a>) -> Result<MemberChange<'a>, Problem> {
        let member = members.named_or_this(self.node.as_deref())?;
        Ok((member, Change::Leave(member.id)))
    }
}

/// Cancels the departure of a member that is leaving.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "StayWanted", extend("example" = {"node": "n2"}))]
pub(crate) struct Stay {
    /// Name or id of a member.
    #[schemars(length(min = 1))]
    node: String,
}

impl ChangeBody for Stay {
    const COMMAND: &'static str = "stay";
    const ALLOWED: &'static str = r#"{"node":"n2"}"#;

    fn change<'a>(&self, members: &Members<'a>) -> Result<MemberChange<'a>, Problem> {
        let member = members.named("node", &self.node)?;
        Ok((member, Change::Stay(member.id)))
    }
}

/// Removes a member that is down, and gives up its data.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RemoveWanted", extend("example" = {"node": "n2"}))]
pub(crate) struct Remove {
    /// Name or id of a member.
    #[schemars(length(min = 1))]
    node: String,
}

impl ChangeBody for Remove {
    const COMMAND: &'static str = "remove";
    const ALLOWED: &'static str = r#"{"node":"n2"}"#;

    fn change<'a>(&self, members: &Members<'a>) -> Result<MemberChange<'a>, Problem> {
        let member = members.named("node", &self.node)?;
        Ok((member, Change::Remove(member.id)))
    }
}

/// Removes a member that is down, after another one has joined to replace it.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ReplaceWanted", extend("example" = {"old": "n2", "new": "n4"}))]
pub(crate) struct Replace {
    /// Name or id of a member.
    #[schemars(length(min = 1))]
    old: String,
    /// Name or id of a member.
    #[schemars(length(min = 1))]
    new: String,
}

impl ChangeBody for Replace {
    const COMMAND: &'static str = "replace";
    const ALLOWED: &'static str = r#"{"old":"n2","new":"n4"}"#;

    /// The new member has already joined and has its share of the partitions, so the change only removes the old one.
    fn change<'a>(&self, members: &Members<'a>) -> Result<MemberChange<'a>, Problem> {
        let old = members.named("old", &self.old)?;

        let Some(new) = members.find(&self.new).filter(|new| new.role != Role::Lost) else {
            let name = &old.name;
            let why = format!(
                "no member has this name or id. A node with an empty data directory joins automatically; if it is \
                 named {name}, it replaces the old {name} once that member is down"
            );
            return Err(members.no_such_member("new", &self.new, &why));
        };
        if new.id == old.id {
            return Err(Problem::parameter("new", &self.new, "a member other than the one being replaced"));
        }

        Ok((old, Change::Remove(old.id)))
    }
}

/// Changes the weight of a member.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "WeightWanted", extend("example" = {"node": "n2", "weight": 2}))]
pub(crate) struct Weight {
    /// Name or id of a member.
    #[schemars(length(min = 1))]
    node: String,
    #[schemars(range(min = 1, max = 1000))]
    weight: u32,
}

impl ChangeBody for Weight {
    const COMMAND: &'static str = "weight";
    const ALLOWED: &'static str = r#"{"node":"n2","weight":2}"#;

    fn change<'a>(&self, members: &Members<'a>) -> Result<MemberChange<'a>, Problem> {
        let member = members.named("node", &self.node)?;
        Ok((member, Change::Weight(member.id, checked_weight(self.weight)?)))
    }
}

/// Changes the zone of a member.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ZoneWanted", extend("example" = {"node": "n2", "zone": "b"}))]
pub(crate) struct Zone {
    /// Name or id of a member.
    #[schemars(length(min = 1))]
    node: String,
    #[schemars(pattern("^[A-Za-z0-9._-]{1,64}$"))]
    zone: String,
}

impl ChangeBody for Zone {
    const COMMAND: &'static str = "zone";
    const ALLOWED: &'static str = r#"{"node":"n2","zone":"b"}"#;

    fn change<'a>(&self, members: &Members<'a>) -> Result<MemberChange<'a>, Problem> {
        let member = members.named("node", &self.node)?;
        Ok((member, Change::Zone(member.id, checked_name("zone", &self.zone)?)))
    }
}

/// The node whose join is to be planned.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "JoinPlanned", extend("example" = {"node": "n4"}))]
pub(crate) struct Join {
    /// Name of the new node.
    #[schemars(pattern("^[A-Za-z0-9._-]{1,64}$"))]
    node: String,
    /// Default: the same as for this node.
    #[schemars(pattern("^[A-Za-z0-9._-]{1,64}$"))]
    zone: Option<String>,
    /// Default: the same as for this node.
    #[schemars(pattern("^[A-Za-z0-9._-]{1,64}$"))]
    region: Option<String>,
    #[schemars(range(min = 1, max = 1000), extend("default" = 1))]
    weight: Option<u32>,
}

impl Join {
    pub(super) const ALLOWED: &'static str = r#"{"node":"n4"}, or {"node":"n4","zone":"b","weight":2}"#;

    /// The member that the node would become. Its id is made up, because the node does not exist yet.
    pub(super) fn member(&self, members: &Members<'_>) -> Result<TopologyMember, Problem> {
        let this = members.this()?;

        let region = match self.region.as_deref().or(this.region()) {
            Some(region) => Some(checked_name("region", region)?),
            None => None,
        };
        // A member's full zone name includes its region. `zone_within` removes the region, and `full_zone` adds it.
        let zone = self.zone.as_deref().unwrap_or(zone_within(&this.zone));
        let zone = checked_name("zone", zone)?;

        Ok(TopologyMember {
            id: NodeId(u128::MAX),
            name: checked_name("node", &self.node)?,
            zone: full_zone(region.as_deref(), &zone),
            weight: checked_weight(self.weight.unwrap_or(1))?,
            role: Role::Normal,
        })
    }
}

fn checked_weight(weight: u32) -> Result<u32, Problem> {
    if !(1..=Member::WEIGHT_MAX).contains(&weight) {
        return Err(Problem::parameter("weight", &weight.to_string(), format!("1 to {}", Member::WEIGHT_MAX)));
    }
    Ok(weight)
}

/// Validates the name of a node, zone or region. `field` is the JSON field that has the name, for the error.
pub(super) fn checked_name(field: &str, name: &str) -> Result<String, Problem> {
    if !is_name(name) {
        return Err(Problem::parameter(field, name, "1 to 64 bytes of A-Z a-z 0-9 . _ -"));
    }
    Ok(name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::super::tests::{shown, view};
    use super::*;
    use crate::request::json_body::parse_or_empty as parse;
    use serde_json::{Value, json};

    fn changed<B: ChangeBody>(body: &str) -> Result<Change, Value> {
        let view = view(4);
        let change = parse::<B>(body.as_bytes(), B::ALLOWED).and_then(|body| body.change(&Members(&view)));
        change.map(|(_, change)| change).map_err(|problem| shown(&problem))
    }

    #[test]
    fn a_member_is_named_by_its_name_or_id() {
        let two = NodeId(2);
        let id = format!(r#"{{"node":"{two}"}}"#);
        assert_eq!(changed::<Stay>(&id), Ok(Change::Stay(two)));
        assert_eq!(changed::<Leave>(r#"{"node":"n2"}"#), Ok(Change::Leave(two)));
        assert_eq!(changed::<Remove>(r#"{"node":"n2"}"#), Ok(Change::Remove(two)));
        assert_eq!(changed::<Weight>(r#"{"node":"n2","weight":7}"#), Ok(Change::Weight(two, 7)));
        assert_eq!(changed::<Zone>(r#"{"node":"n2","zone":"b"}"#), Ok(Change::Zone(two, "b".into())));
        for body in ["", "{}", " {\"node\":null}"] {
            assert_eq!(changed::<Leave>(body), Ok(Change::Leave(NodeId(1))), "this node: {body}");
        }
        let unknown = changed::<Stay>(r#"{"node":"n9"}"#).unwrap_err();
        assert_eq!(
            (&unknown["status"], &unknown["parameter"], &unknown["value"], &unknown["allowed"]),
            (&json!(404), &json!("node"), &json!("n9"), &json!("n1, n2, n3, n4"))
        );
    }

    #[test]
    fn a_member_is_replaced_by_another_member() {
        assert_eq!(changed::<Replace>(r#"{"old":"n2","new":"n4"}"#), Ok(Change::Remove(NodeId(2))));
        assert_eq!(changed::<Replace>(r#"{"old":"n2","new":"n2"}"#).unwrap_err()["status"], 400);
        let unknown = changed::<Replace>(r#"{"old":"n2","new":"n5"}"#).unwrap_err();
        assert_eq!((&unknown["status"], &unknown["parameter"]), (&json!(404), &json!("new")));
        let detail = unknown["detail"].as_str().unwrap();
        assert!(detail.contains("joins automatically") && detail.contains("replaces the old n2"), "{detail}");
    }

    #[test]
    fn a_bad_body_is_refused_with_an_example() {
        for body in [
            "x",
            "[]",
            "[\"n2\",1]",
            "{}",
            r#"{"node":"n2"}"#,
            r#"{"node":"n2","weight":"1"}"#,
            r#"{"node":"n2","weight":1,"colour":1}"#,
            r#"{"node":"n1","node":"n2","weight":1}"#,
            r#"{"node":"n2","weight":-1}"#,
        ] {
            let problem = changed::<Weight>(body).unwrap_err();
            assert_eq!((&problem["status"], &problem["allowed"]), (&json!(400), &json!(Weight::ALLOWED)), "{body}");
        }
        let missing = changed::<Weight>(r#"{"node":"n2"}"#).unwrap_err();
        assert!(missing["detail"].as_str().unwrap().contains("missing field `weight`"), "{missing}");
    }

    #[test]
    fn a_value_out_of_range_is_refused_by_name() {
        for weight in [0, 1_001] {
            let problem = changed::<Weight>(&format!(r#"{{"node":"n2","weight":{weight}}}"#)).unwrap_err();
            assert_eq!((&problem["parameter"], &problem["allowed"]), (&json!("weight"), &json!("1 to 1000")));
        }
        for zone in ["", "a b", "\u{e9}"] {
            let problem = changed::<Zone>(&format!(r#"{{"node":"n2","zone":"{zone}"}}"#)).unwrap_err();
            assert_eq!((&problem["status"], &problem["parameter"]), (&json!(400), &json!("zone")), "{zone}");
        }
    }

    #[test]
    fn the_examples_are_valid() {
        for result in [
            changed::<Stay>(Stay::ALLOWED),
            changed::<Remove>(Remove::ALLOWED),
            changed::<Replace>(Replace::ALLOWED),
            changed::<Weight>(Weight::ALLOWED),
            changed::<Zone>(Zone::ALLOWED),
        ] {
            assert!(result.is_ok(), "{result:?}");
        }
    }
}
