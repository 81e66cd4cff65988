//! Access tokens: what each one allows, and the table in which a request's token is looked up.
//!
//! Each token is an entry of the catalogue, with its name, its [`Grant`] and the hash of its text. The text itself is
//! not stored, and cannot be recovered from the hash. A node also accepts the admin tokens from its own files.
//!
//! The membership task rebuilds the table, [`AccessTokens`], whenever the catalogue changes. The HTTP server looks up
//! each request's token there, and gets a [`RequestSender`], which also counts what that token's requests use on this
//! node.
//!
//! `change.rs` creates and revokes tokens, `revocations.rs` keeps revoked ones from coming back, and `expiry.rs` warns
//! of tokens that expire soon.

mod change;
mod expiry;
pub(crate) mod revocations;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use rondo_api::backup::SavedToken;
use rondo_config::AccessToken;
use rondo_coordinator::{Conversion, Now, TrafficLimits};
use rondo_gossip::catalogue::Entries;
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

pub(crate) use change::TokenChange;

use crate::base::rate_limit::RateLimits;
use crate::base::recent_size::RecentSize;

/// The name of a token's entry is this prefix and a number. No bucket can have such a name.
const ENTRY_PREFIX: &str = "token:";
/// The name of the entry that lists the revoked [declared](TokenEntry::is_declared) tokens, newest first. A client has
/// chosen their text, and the list keeps it from setting the same text again.
const REVOKED: &str = "tokens:revoked";
/// The number of hashes that the list of revoked tokens keeps.
const REVOKED_MAX: usize = 128;
/// The length of a *short hash*: the first hex digits of a token's hash, by which lists refer to the token.
const SHORT_HASH_DIGITS: usize = 16;
/// Maximum number of tokens.
pub(crate) const TOKENS_MAX: usize = 1_024;
/// The shortest interval between two audit entries for one sender's reading of a backup.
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
    /// What the token allows. Each scope appears once.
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
        if !self.scopes.contains(&scope) {
            return false;
        }

        match bucket {
            Some(bucket) => self.has_bucket(bucket),
            None => self.has_all_buckets(),
        }
    }

    fn has_all_buckets(&self) -> bool {
        self.buckets.iter().any(|pattern| pattern == "*")
    }

    /// Whether the token may make backups, and know where they are.
    pub fn allows_backups(&self) -> bool {
        self.allows(Scope::Backup, None) || self.allows(Scope::Admin, None)
    }

    /// Whether both grants allow the same requests. Their expiry and their traffic limits may differ.
    fn has_same_rights(&self, other: &Self) -> bool {
        self.scopes == other.scopes && self.buckets == other.buckets && self.single_keys == other.single_keys
    }

    /// Whether the token is for this bucket.
    pub fn has_bucket(&self, bucket: &str) -> bool {
        // A staging bucket keeps a bucket's data while that is converted to another mode. It can hold the values of any
        // bucket, so a pattern such as `r*` must not reach it.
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

/// The JSON of a token's entry in the catalogue.
#[derive(Serialize, Deserialize)]
struct TokenEntry {
    /// The name of the token.
    name: String,
    /// The hash of the token, 64 hex digits.
    hash: String,
    /// Whether a client has chosen the token's text, and may set it again. `rondo apply` does so on every run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_declared: bool,
    #[serde(flatten)]
    grant: Grant,
}

impl TokenEntry {
    /// `None` if this release cannot read the text.
    fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    fn to_text(&self) -> String {
        serde_json::to_string(self).expect("invariant: a grant can be encoded as JSON")
    }

    /// What the catalogue remembers of the token after its revocation.
    fn short_hash(&self) -> Option<String> {
        self.hash.get(..SHORT_HASH_DIGITS).map(String::from)
    }
}

/// One token, with what its requests use on this node. All clients with the same token share one `RequestSender`.
#[derive(Debug)]
pub struct RequestSender {
    /// The name of the token.
    pub name: String,
    /// What the token allows.
    pub grant: Grant,
    hash: [u8; 32],
    /// Whether a newer catalogue, which is not on this node's disk yet, has revoked the token.
    is_revoked: AtomicBool,
    /// Enforces the limits on the token's traffic, and remembers how much of them was used.
    pub rate: RateLimits,
    /// The share of this node's capacity that the token's requests are using.
    pub in_flight: InFlight,
    /// When the audit log last noted that this sender reads a backup, in µs since the process started. 0: never.
    noted_us: AtomicU64,
    /// When this node last saw the token, in seconds since 1970. 0: not since it started.
    used_s: AtomicU64,
}

/// What the requests in progress are using, for each resource that a node limits.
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

impl RequestSender {
    fn new(name: String, grant: Grant, hash: [u8; 32]) -> Arc<Self> {
        let rate = RateLimits::new(&grant.limits);
        Arc::new(Self {
            name,
            grant,
            hash,
            is_revoked: AtomicBool::new(false),
            rate,
            in_flight: InFlight::default(),
            noted_us: AtomicU64::new(0),
            used_s: AtomicU64::new(0),
        })
    }

    /// The token in the form that a backup stores.
    pub fn saved(&self) -> SavedToken {
        SavedToken { name: self.name.clone(), hash: hex(&self.hash), grant: serde_json::json!(self.grant) }
    }

    /// Whether the audit log should note that this sender reads a page of a backup. A backup has thousands of pages, so
    /// this returns true at most once a minute, and then records `now`, the time since the process started.
    pub fn notes_page(&self, now: Now) -> bool {
        let now_us = now.as_micros() as u64;
        let updated = self.noted_us.try_update(Ordering::Relaxed, Ordering::Relaxed, |last_us| {
            let is_due = last_us == 0 || now_us >= last_us + PAGES_NOTED_EVERY_US;
            // The stored time is at least 1, because 0 means never.
            if is_due { Some(now_us.max(1)) } else { None }
        });
        updated.is_ok()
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
    /// It is derived from the cluster's secret.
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

    fn sender(&self) -> Arc<RequestSender> {
        let (Self::OfSecret(token) | Self::Given(token)) = self;
        let grant = Grant {
            scopes: vec![Scope::Read, Scope::Write, Scope::Admin],
            buckets: vec!["*".into()],
            created_s: 0,
            expires_s: None,
            limits: TrafficLimits::default(),
            single_keys: false,
        };
        RequestSender::new(self.name().into(), grant, AccessToken::hash(token.as_str()))
    }
}

/// All access tokens of the cluster. Shared by all workers; a lookup takes no lock.
pub(crate) struct AccessTokens {
    /// The tokens of the catalogue, by the [first bytes](table_key) of their hashes.
    known: ArcSwap<HashMap<u64, Arc<RequestSender>>>,
    /// The tokens from this node's files.
    of_files: ArcSwap<Vec<Arc<RequestSender>>>,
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

    /// Rebuilds `known` from the entries that are on disk. An entry that this release cannot read allows nothing.
    ///
    /// `newest` has the latest entries that this node has heard of. They may have revoked or restored a token while
    /// `durable` was being saved, so they decide which tokens are revoked.
    pub(crate) fn take(&self, durable: &dyn Entries, newest: &dyn Entries) {
        let valid_hashes = hashes_in(newest);
        let before = self.known.load();
        let mut known = HashMap::new();

        for (entry, text) in tokens_in(durable) {
            let Some((TokenEntry { name, grant, .. }, hash)) = parse_with_hash(text) else {
                tracing::warn!(entry, "cannot read an access token written by another release, so it grants no access");
                continue;
            };

            // An unchanged token keeps its sender, and with it the counts of what its requests use.
            let sender = match before.get(&table_key(&hash)) {
                Some(old) if old.name == name && old.grant == grant => old.clone(),
                _ => RequestSender::new(name, grant, hash),
            };
            sender.is_revoked.store(!valid_hashes.contains(&hash), Ordering::Relaxed);
            known.insert(table_key(&hash), sender);
        }

        self.known.store(Arc::new(known));
    }

    /// Refuses the tokens that a newer catalogue lacks, from now on. This is called before that catalogue is durable,
    /// so that a revocation takes effect even if the disk hangs or fails.
    pub(crate) fn revoke_missing(&self, newest: &dyn Entries) {
        let valid_hashes = hashes_in(newest);

        for sender in self.known.load().values() {
            if !valid_hashes.contains(&sender.hash) {
                sender.is_revoked.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Finds the sender that this token belongs to, and records that the token was used at `now_s`.
    pub(crate) fn find(&self, token: &str, now_s: u64) -> Result<Arc<RequestSender>, TokenRefused> {
        self.find_hash(AccessToken::hash(token), now_s)
    }

    /// Checks during a long request, such as a watch, that its token has not been revoked and has not expired.
    pub(crate) fn confirm(&self, sender: &RequestSender, now_s: u64) -> Result<(), TokenRefused> {
        let current = self.find_hash(sender.hash, now_s)?;

        // If the token's rights have changed, it may have lost those that allowed the request, so it is refused.
        if current.grant.has_same_rights(&sender.grant) { Ok(()) } else { Err(TokenRefused::Unknown) }
    }

    fn find_hash(&self, hash: [u8; 32], now_s: u64) -> Result<Arc<RequestSender>, TokenRefused> {
        let known = self.known.load();
        let of_files = self.of_files.load();

        // The table is keyed by only a part of the hash, so the whole hash is compared, in constant time.
        let has_hash = |sender: &&Arc<RequestSender>| bool::from(sender.hash.ct_eq(&hash));
        let of_catalogue = known.get(&table_key(&hash)).filter(has_hash);
        let Some(sender) = of_catalogue.or_else(|| of_files.iter().find(has_hash)) else {
            return Err(TokenRefused::Unknown);
        };
        if sender.is_revoked.load(Ordering::Relaxed) {
            return Err(TokenRefused::Unknown);
        }

        // The use of an expired token is noted too, so that the status can warn that its clients are being refused.
        sender.note_use(now_s);

        let has_expired = sender.grant.expires_s.is_some_and(|expires_s| expires_s <= now_s);
        if has_expired { Err(TokenRefused::Expired) } else { Ok(sender.clone()) }
    }

    /// All tokens of the catalogue, in order of their names.
    pub(crate) fn all(&self) -> Vec<Arc<RequestSender>> {
        let mut all: Vec<_> = self.known.load().values().cloned().collect();
        all.sort_by(|one, other| one.name.cmp(&other.name));
        all
    }
}

/// Whether the catalogue entry with this name is a token, or one of the two lists of former tokens.
///
/// `REVOKED` keeps clients from setting a revoked token again. `ENDED` lists the revoked and the replaced tokens, so
/// that voters that are restored from old disks do not bring them back.
pub(crate) fn is_token(entry: &str) -> bool {
    entry.starts_with(ENTRY_PREFIX) || entry == REVOKED || entry == revocations::ENDED
}

/// The name and the text of each entry that holds a token.
fn tokens_in(entries: &dyn Entries) -> impl Iterator<Item = (&str, &str)> {
    entries.starting_with(ENTRY_PREFIX)
}

/// The hashes of the tokens that this release can read.
fn hashes_in(entries: &dyn Entries) -> HashSet<[u8; 32]> {
    let tokens = tokens_in(entries).filter_map(|(_, text)| parse_with_hash(text));
    tokens.map(|(_, hash)| hash).collect()
}

/// Parses a token's entry, and decodes its hash. `None` if this release cannot read either.
fn parse_with_hash(text: &str) -> Option<(TokenEntry, [u8; 32])> {
    let token = TokenEntry::parse(text)?;
    let hash = unhex(&token.hash)?;
    Some((token, hash))
}

/// The first eight bytes of a hash, by which the table finds a token.
fn table_key(hash: &[u8; 32]) -> u64 {
    u64::from_le_bytes(*hash.first_chunk().expect("invariant: a hash has 32 bytes"))
}

fn hex(hash: &[u8; 32]) -> String {
    hash.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(digits: &str) -> Option<[u8; 32]> {
    if digits.len() != 64 || !digits.is_ascii() {
        return None;
    }

    let mut bytes = [0; 32];
    for (index, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&digits[2 * index..][..2], 16).ok()?;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::error::BucketError;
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
        tokens.take(&registry, &registry);
        let found = |token: &AccessToken, now_s| tokens.find(token.as_str(), now_s).map(|sender| sender.name.clone());
        assert_eq!((found(&token, 99), found(&token, 100)), (Ok("ci".into()), Err(TokenRefused::Expired)));
        assert_eq!(found(&of_secret, 100), Ok("(cluster secret)".into()));
        assert_eq!(found(&AccessToken::given("chosen by hand"), 100), Ok("(admin token file)".into()));
        assert_eq!(found(&AccessToken::new(&[3; 20]), 0), Err(TokenRefused::Unknown));
        assert_eq!(tokens.all().len(), 1);
        assert_eq!(change(&mut registry, TokenChange::Revoke("ci".into())).len(), 1);
        assert!(change(&mut registry, TokenChange::Revoke("ci".into())).is_empty());
        tokens.take(&registry, &registry);
        assert_eq!(found(&token, 99), Err(TokenRefused::Unknown));
    }

    /// Entries that have only this token.
    fn entries_with(token: &AccessToken) -> Registry {
        let mut entries = Registry::default();
        let writes = TokenChange::create("ci", token, grant(&[Scope::Read], &["*"])).entries(&entries, 0).unwrap();
        for (name, value) in writes {
            entries.set(&name, value, NodeId(1), 1).unwrap();
        }
        entries
    }

    #[test]
    fn a_token_that_is_revoked_and_restored_within_one_save_is_accepted() {
        let token = AccessToken::new(&[1; 20]);
        let valid = entries_with(&token);
        let tokens = AccessTokens::new(&[]);
        tokens.take(&valid, &valid);

        tokens.revoke_missing(&Registry::default());
        tokens.revoke_missing(&valid);
        assert!(tokens.find(token.as_str(), 0).is_err(), "only a revocation takes effect before it is on disk");

        tokens.take(&valid, &valid);
        assert!(tokens.find(token.as_str(), 0).is_ok());
    }

    #[test]
    fn a_token_that_is_revoked_while_it_is_being_saved_is_refused() {
        let token = AccessToken::new(&[1; 20]);
        let revoked = Registry::default();
        let tokens = AccessTokens::new(&[]);

        tokens.revoke_missing(&revoked);
        tokens.take(&entries_with(&token), &revoked);
        assert!(tokens.find(token.as_str(), 0).is_err());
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
