//! Access tokens: who may do what. They are entries of the catalogue, which has only hashes, from which no token can be made.
//!
//! The entries have numbers for names, and a new token takes the place of a revoked one.

mod expiry;
pub(crate) mod revocations;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use rondo_api::backup::SavedToken;
use rondo_config::AccessToken;
use rondo_coordinator::{Conversion, Now, TrafficLimits};
use rondo_gossip::catalogue::{Entries, Writes};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

use crate::base::rate_limit::RateLimits;
use crate::base::recent_size::RecentSize;
use crate::catalogue::error::BucketError;

/// The entry of a token has this before its number. No bucket has such a name.
const ENTRY: &str = "token:";
/// The entry with the beginnings of the hashes of declared tokens that were revoked, newest first, and how many it keeps.
const REVOKED: &str = "tokens:revoked";
const REVOKED_MAX: usize = 128;
/// Maximum number of tokens.
pub(crate) const TOKENS_MAX: usize = 1_024;
const PAGES_NOTED_EVERY_US: u64 = 60_000_000;

/// What a token can allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scope {
    /// Read and list values.
    Read,
    /// Store and delete values.
    Write,
    /// Change buckets, and with access to all buckets also members and tokens.
    Admin,
    /// Make backups, with access to all buckets.
    Backup,
}

impl Scope {
    /// The name in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
            Self::Backup => "backup",
        }
    }
}

/// What an access token allows, and until when.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// What the token allows, without retry.
    pub scopes: Vec<Scope>,
    /// Names of buckets. A name that ends with `*` stands for all buckets that begin with the text before it.
    pub buckets: Vec<String>,
    /// When the token was created, in seconds since 1970.
    pub created_s: u64,
    /// When it expires, in seconds since 1970. `None`: never.
    pub expires_s: Option<u64>,
    /// Limits on the traffic of its users.
    #[serde(default)]
    pub limits: TrafficLimits,
    /// Whether each request must name its keys: no listings, queries, watches or deletes of many keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub single_keys: bool,
}

impl Grant {
    /// Whether the token allows this for a bucket, or with `None` for all buckets.
    pub fn allows(&self, scope: Scope, bucket: Option<&str>) -> bool {
        self.scopes.contains(&scope) && bucket.map_or_else(|| self.has_all_buckets(), |bucket| self.has_bucket(bucket))
    }

    fn has_all_buckets(&self) -> bool {
        self.buckets.iter().any(|pattern| pattern == "*")
    }

    /// Whether the token may make backups, and know where they are.
    pub fn allows_backups(&self) -> bool {
        self.allows(Scope::Backup, None) || self.allows(Scope::Admin, None)
    }

    fn has_rights_of(&self, other: &Self) -> bool {
        self.scopes == other.scopes && self.buckets == other.buckets && self.single_keys == other.single_keys
    }

    /// Whether the token is for this bucket.
    pub fn has_bucket(&self, bucket: &str) -> bool {
        // The copy that a conversion makes can hold the values of any bucket, so a pattern such as `r*` must not reach it.
        if Conversion::is_staging_bucket(bucket) {
            return self.has_all_buckets();
        }

        let matches = |pattern: &String| match pattern.strip_suffix('*') {
            Some(prefix) => bucket.starts_with(prefix),
            None => bucket == pattern,
        };
        self.buckets.iter().any(matches)
    }
}

/// The entry of a token in the catalogue.
#[derive(Serialize, Deserialize)]
struct Stored {
    /// The name of the token.
    name: String,
    /// The hash of the token, 64 hex digits.
    hash: String,
    /// A client has chosen the text, and may send it again: `rondo apply` does so each time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_declared: bool,
    #[serde(flatten)]
    grant: Grant,
}

/// What is remembered of this entry after its revocation.
fn fingerprint(entry: &str) -> Option<String> {
    let stored = serde_json::from_str::<Stored>(entry).ok().filter(|stored| stored.is_declared)?;
    stored.hash.get(..16).map(String::from)
}

/// The sender of a request, as its access token shows.
#[derive(Debug)]
pub struct Sender {
    /// The name of the token.
    pub name: String,
    /// What the token allows.
    pub grant: Grant,
    hash: [u8; 32],
    /// The token is revoked, but the catalogue on disk still has it.
    is_revoked: AtomicBool,
    /// The limits on its traffic, with what was used.
    pub rate: RateLimits,
    /// What its requests hold of this node's limits.
    pub in_flight: InFlight,
    /// When the audit log last noted that this sender reads a backup, in µs since the process started.
    noted_us: AtomicU64,
    /// When this node last saw the token, in seconds since 1970. 0: not since it started.
    used_s: AtomicU64,
}

/// What requests hold of the limits of a node.
#[derive(Debug, Default)]
pub struct InFlight {
    /// Requests on objects, and listings.
    pub requests: AtomicU64,
    /// Listings, dumps and deletes of many keys.
    pub listings: AtomicU64,
    /// Bytes of uploads.
    pub upload_bytes: AtomicU64,
    /// Bytes of transactions that wait for a key.
    pub queued_bytes: AtomicU64,
    /// Expected bytes of the values that GETs wait for.
    pub read_bytes: AtomicU64,
    /// The bytes that are expected of the next GET.
    pub read_size: RecentSize,
    /// Bytes of large responses.
    pub response_bytes: AtomicU64,
}

impl Sender {
    fn new(name: String, grant: Grant, hash: [u8; 32]) -> Arc<Self> {
        let rate = RateLimits::new(&grant.limits);
        let (is_revoked, in_flight, noted_us, used_s) = Default::default();
        Arc::new(Self { name, grant, hash, is_revoked, rate, in_flight, noted_us, used_s })
    }

    /// The token as a backup has it.
    pub fn saved(&self) -> SavedToken {
        SavedToken { name: self.name.clone(), hash: hex(&self.hash), grant: serde_json::json!(self.grant) }
    }

    /// Whether the audit log should note that this sender reads a page of a backup. Once a minute is enough: a backup has
    /// thousands of pages.
    pub fn notes_page(&self, now: Now) -> bool {
        let now_us = now.as_micros() as u64;
        let is_due = |last: u64| (last == 0 || now_us >= last + PAGES_NOTED_EVERY_US).then_some(now_us.max(1));
        self.noted_us.try_update(Ordering::Relaxed, Ordering::Relaxed, is_due).is_ok()
    }
}

/// Why a token was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenRefused {
    /// There is no such token. It may have been revoked.
    Unknown,
    /// The token has expired.
    Expired,
}

/// An access token from a file of this node. It allows everything.
pub(crate) enum FileToken {
    /// The cluster's secret stands for it.
    OfSecret(AccessToken),
    /// An operator chose it.
    Given(AccessToken),
}

impl FileToken {
    /// A name that no token of the catalogue can have.
    fn name(&self) -> &'static str {
        match self {
            Self::OfSecret(_) => "(cluster secret)",
            Self::Given(_) => "(admin token file)",
        }
    }

    fn sender(&self) -> Arc<Sender> {
        let (Self::OfSecret(token) | Self::Given(token)) = self;
        let grant = Grant {
            scopes: vec![Scope::Read, Scope::Write, Scope::Admin],
            buckets: vec!["*".into()],
            created_s: 0,
            expires_s: None,
            limits: TrafficLimits::default(),
            single_keys: false,
        };
        Sender::new(self.name().into(), grant, AccessToken::hash(token.as_str()))
    }
}

/// All access tokens of the cluster. Shared by all workers; a lookup takes no lock.
pub(crate) struct AccessTokens {
    /// By the first bytes of their hashes.
    known: ArcSwap<HashMap<u64, Arc<Sender>>>,
    of_files: ArcSwap<Vec<Arc<Sender>>>,
}

impl AccessTokens {
    /// Begins with the tokens of this node's files.
    pub(crate) fn new(of_files: &[FileToken]) -> Self {
        let tokens = Self { known: ArcSwap::default(), of_files: ArcSwap::default() };
        tokens.follow_files(of_files);
        tokens
    }

    /// Replaces the tokens of this node's files.
    pub(crate) fn follow_files(&self, of_files: &[FileToken]) {
        self.of_files.store(Arc::new(of_files.iter().map(FileToken::sender).collect()));
    }

    /// Replaces the table by these entries. An entry that this release cannot read allows nothing.
    pub(crate) fn take(&self, entries: &dyn Entries) {
        let before = self.known.load();
        let mut known = HashMap::new();
        for (entry, text) in tokens_in(entries) {
            let stored = serde_json::from_str::<Stored>(text).ok();
            let Some((Stored { name, grant, .. }, hash)) =
                stored.and_then(|stored| unhex(&stored.hash).map(|hash| (stored, hash)))
            else {
                tracing::warn!(entry, "cannot read an access token written by another release, so it grants no access");
                continue;
            };
            let kept = before.get(&key(&hash)).filter(|kept| kept.name == name && kept.grant == grant);
            let sender = kept.cloned().unwrap_or_else(|| Sender::new(name, grant, hash));
            known.insert(key(&hash), sender);
        }
        self.known.store(Arc::new(known));
    }

    /// Refuses the tokens that a newer catalogue lacks, before that is durable. The disk may hang or fail.
    pub(crate) fn revoke_missing(&self, newest: &dyn Entries) {
        let hashes: HashSet<_> =
            tokens_in(newest).filter_map(|(_, text)| unhex(&serde_json::from_str::<Stored>(text).ok()?.hash)).collect();
        for sender in self.known.load().values().filter(|sender| !hashes.contains(&sender.hash)) {
            sender.is_revoked.store(true, Ordering::Relaxed);
        }
    }

    /// Finds the sender that this token belongs to.
    pub(crate) fn find(&self, token: &str, now_s: u64) -> Result<Arc<Sender>, TokenRefused> {
        self.find_hash(AccessToken::hash(token), now_s)
    }

    /// Checks that the token of a sender was not revoked and has not expired since it was found.
    pub(crate) fn confirm(&self, sender: &Sender, now_s: u64) -> Result<(), TokenRefused> {
        let now = self.find_hash(sender.hash, now_s)?;
        // The request was allowed by rights that the token may have lost.
        if now.grant.has_rights_of(&sender.grant) { Ok(()) } else { Err(TokenRefused::Unknown) }
    }

    fn find_hash(&self, hash: [u8; 32], now_s: u64) -> Result<Arc<Sender>, TokenRefused> {
        let (known, of_files) = (self.known.load(), self.of_files.load());
        let mut candidates = known.get(&key(&hash)).into_iter().chain(of_files.iter());
        let found = candidates.find(|sender| sender.hash.ct_eq(&hash).into());
        let found = found.filter(|sender| !sender.is_revoked.load(Ordering::Relaxed)).ok_or(TokenRefused::Unknown)?;
        found.note_use(now_s);
        let has_expired = found.grant.expires_s.is_some_and(|expires_s| expires_s <= now_s);
        if has_expired { Err(TokenRefused::Expired) } else { Ok(found.clone()) }
    }

    /// All tokens of the catalogue, in order of their names.
    pub(crate) fn all(&self) -> Vec<Arc<Sender>> {
        let mut all: Vec<_> = self.known.load().values().cloned().collect();
        all.sort_by(|one, other| one.name.cmp(&other.name));
        all
    }
}

/// A change of the tokens.
pub(crate) enum TokenChange {
    /// Creates a token.
    Create {
        /// The name of the token.
        name: String,
        /// The value of its entry.
        value: String,
    },
    /// Creates a token, or replaces the one of this name.
    Set { name: String, value: String },
    /// Revokes the token of this name.
    Revoke(String),
}

impl TokenChange {
    pub(crate) fn create(name: &str, token: &AccessToken, grant: Grant) -> Self {
        Self::restore(name, hex(&AccessToken::hash(token.as_str())), grant)
    }

    pub(crate) fn set(name: &str, token: &AccessToken, grant: Grant) -> Self {
        Self::Set { name: name.into(), value: Self::value(name, hex(&AccessToken::hash(token.as_str())), true, grant) }
    }

    pub(crate) fn restore(name: &str, hash: String, grant: Grant) -> Self {
        Self::Create { name: name.into(), value: Self::value(name, hash, false, grant) }
    }

    fn value(name: &str, hash: String, is_declared: bool, grant: Grant) -> String {
        let stored = Stored { name: name.into(), hash, is_declared, grant };
        serde_json::to_string(&stored).expect("invariant: a grant can be encoded as JSON")
    }

    /// The entries to set, with their values. None if there is such a token already, or none to revoke. `random` chooses the
    /// place of a new token, so that two registries rarely choose the same at one time.
    pub(crate) fn entries(&self, entries: &dyn Entries, random: u64) -> Result<Writes, BucketError> {
        let (Self::Create { name, .. } | Self::Set { name, .. } | Self::Revoke(name)) = self;
        let has_name = |text: &str| serde_json::from_str::<Stored>(text).is_ok_and(|stored| stored.name == *name);
        let mut named = tokens_in(entries).filter(|(_, text)| has_name(text)).peekable();
        let revoked = || entries.value(REVOKED).unwrap_or_default().split_whitespace().map(String::from);
        match self {
            Self::Set { value, .. } if fingerprint(value).is_some_and(|own| revoked().any(|other| other == own)) => {
                Err(BucketError::Revoked)
            }
            Self::Create { .. } if named.next().is_some() => Ok(Vec::new()),
            Self::Set { value, .. } if named.peek().is_some() => Ok(named
                .filter(|(_, text)| text != value)
                .map(|(entry, _)| (entry.into(), Some(value.clone())))
                .collect()),
            Self::Create { value, .. } | Self::Set { value, .. } => {
                let is_free = |name: &String| entries.value(name).is_none();
                let free: Vec<_> = (0..TOKENS_MAX).map(|number| format!("{ENTRY}{number}")).filter(is_free).collect();
                let place = free.get((random % free.len().max(1) as u64) as usize);
                place
                    .map(|name| vec![(name.clone(), Some(value.clone()))])
                    .ok_or(BucketError::TooManyTokens(TOKENS_MAX))
            }
            Self::Revoke(_) => {
                // An earlier release would take the entry for a bucket.
                let own = named.peek().and_then(|(_, text)| fingerprint(text)).filter(|_| entries.are_decided());
                let all = own.map(|own| Vec::from_iter([own].into_iter().chain(revoked()).take(REVOKED_MAX)));
                let noted = all.map(|all| (REVOKED.into(), Some(all.join(" "))));
                Ok(named.map(|(entry, _)| (entry.into(), None)).chain(noted).collect())
            }
        }
    }
}

/// Whether the entry with this name is about access tokens, and not a bucket.
pub(crate) fn is_token(entry: &str) -> bool {
    entry.starts_with(ENTRY) || entry == REVOKED || entry == revocations::ENDED
}

fn tokens_in(entries: &dyn Entries) -> impl Iterator<Item = (&str, &str)> {
    entries.starting_with(ENTRY)
}

fn key(hash: &[u8; 32]) -> u64 {
    u64::from_le_bytes(*hash.first_chunk().expect("invariant: a hash has 32 bytes"))
}

fn hex(hash: &[u8; 32]) -> String {
    hash.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(digits: &str) -> Option<[u8; 32]> {
    let mut bytes = [0; 32];
    if digits.len() != 64 || !digits.is_ascii() {
        return None;
    }
    for (index, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&digits[2 * index..][..2], 16).ok()?;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondo_gossip::Registry;
    use rondo_ring::NodeId;

    fn grant(scopes: &[Scope], buckets: &[&str]) -> Grant {
        let buckets = buckets.iter().map(ToString::to_string).collect();
        let limits = TrafficLimits::default();
        Grant { scopes: scopes.to_vec(), buckets, created_s: 1, expires_s: Some(100), limits, single_keys: false }
    }

    #[test]
    fn a_token_allows_its_scopes_for_its_buckets() {
        let grant = grant(&[Scope::Read], &["app-*", "fruit"]);
        for (bucket, allowed) in [("app-1", true), ("app-", true), ("app", false), ("fruit", true), ("fruits", false)] {
            assert_eq!(grant.allows(Scope::Read, Some(bucket)), allowed, "{bucket}");
            assert!(!grant.allows(Scope::Write, Some(bucket)));
        }
        assert!(!grant.allows(Scope::Read, None));
        assert!(super::tests::grant(&[Scope::Admin], &["x", "*"]).allows(Scope::Admin, None));
    }

    #[test]
    fn a_token_is_found_until_it_expires_or_is_revoked() {
        let (token, of_secret) = (AccessToken::new(&[1; 20]), AccessToken::new(&[2; 20]));
        let files = [FileToken::OfSecret(of_secret.clone()), FileToken::Given(AccessToken::given("chosen by hand"))];
        let tokens = AccessTokens::new(&files);
        let mut registry = Registry::default();
        let change = |registry: &mut Registry, change: TokenChange| {
            let entries = change.entries(registry, 7).unwrap();
            entries.iter().for_each(|(name, value)| drop(registry.set(name, value.clone(), NodeId(1), 1).unwrap()));
            entries
        };
        let create = || TokenChange::create("ci", &token, grant(&[Scope::Read], &["*"]));
        let created = change(&mut registry, create());
        assert!(created.len() == 1 && !created[0].1.as_ref().unwrap().contains(token.as_str()));
        assert!(change(&mut registry, create()).is_empty(), "the name is taken");
        registry.set("fruit", Some("{}".into()), NodeId(1), 1).unwrap();
        tokens.take(&registry);
        let found = |token: &AccessToken, now_s| tokens.find(token.as_str(), now_s).map(|sender| sender.name.clone());
        assert_eq!((found(&token, 99), found(&token, 100)), (Ok("ci".into()), Err(TokenRefused::Expired)));
        assert_eq!(found(&of_secret, 100), Ok("(cluster secret)".into()));
        assert_eq!(found(&AccessToken::given("chosen by hand"), 100), Ok("(admin token file)".into()));
        assert_eq!(found(&AccessToken::new(&[3; 20]), 0), Err(TokenRefused::Unknown));
        assert_eq!(tokens.all().len(), 1);
        assert_eq!(change(&mut registry, TokenChange::Revoke("ci".into())).len(), 1);
        assert!(change(&mut registry, TokenChange::Revoke("ci".into())).is_empty());
        tokens.take(&registry);
        assert_eq!(found(&token, 99), Err(TokenRefused::Unknown));
    }

    #[test]
    fn revoked_tokens_leave_room_for_new_ones() {
        let mut registry = Registry::default();
        let create = |registry: &Registry, number: u64| {
            let name = format!("t{number}");
            TokenChange::create(&name, &AccessToken::new(&[1; 20]), grant(&[], &[])).entries(registry, number)
        };
        for number in 0..TOKENS_MAX as u64 {
            let entries = create(&registry, number).unwrap();
            registry.set(&entries[0].0, entries[0].1.clone(), NodeId(1), 1).unwrap();
        }
        assert!(matches!(create(&registry, 9_999), Err(BucketError::TooManyTokens(TOKENS_MAX))));
        let revoked = TokenChange::Revoke("t5".into()).entries(&registry, 0).unwrap();
        registry.set(&revoked[0].0, None, NodeId(1), 1).unwrap();
        assert_eq!(create(&registry, 9_999).unwrap()[0].0, revoked[0].0);
    }

    #[test]
    fn only_a_token_for_all_buckets_reaches_the_copy_of_a_conversion() {
        let copy = Conversion::staging_bucket(7);
        for (pattern, is_allowed) in [("*", true), ("r*", false), ("rondo.conversion.*", false), (&copy, false)] {
            let grant = grant(&[Scope::Admin], &[pattern]);
            assert_eq!(grant.allows(Scope::Admin, Some(&copy)), is_allowed, "{pattern}");
        }
    }
}
