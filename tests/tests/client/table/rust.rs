//! The calls of the table, made by the Rust client.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use rondo_client::kinds::{Add, Edits, Get, Replaces, Stores};
use rondo_client::{Authorities, BatchLine, Builder, Call, Client, Entry, Error, Result, Version};
use serde_json::{Value, json};

use super::failure;
use crate::client::wait;

pub(super) fn call(endpoints: &str, authorities: Authorities, lines: &[Value]) -> Vec<Value> {
    let builder = Builder::parse(endpoints).unwrap().authorities(authorities);
    let builder = lines[0]["token_file"].as_str().into_iter().fold(builder, Builder::token_file);
    let mut db = builder.without_routing().build().unwrap();
    if let Some(session) = lines[0]["session"].as_str() {
        static SESSIONS: Mutex<BTreeMap<String, Client>> = Mutex::new(BTreeMap::new());
        db = SESSIONS.lock().unwrap().entry(session.into()).or_insert(db).clone();
    }

    if let [line] = lines {
        return vec![wait(single(&db, line)).unwrap_or_else(failed)];
    }
    let results = wait(db.batch(Vec::from_iter(lines.iter().map(|line| batched(&db, line)))));
    let results = results.unwrap_or_else(|error| vec![Err(error); lines.len()]);
    lines.iter().zip(results).map(|(line, result)| result.map_or_else(failed, |entry| shown(line, entry))).collect()
}

async fn single(db: &Client, line: &Value) -> Result<Value> {
    let ([op, bucket, key], value) = (names(line), line["value"].clone());
    let version = match op {
        "get" => return Ok(shown(line, get(db, line).await?)),
        "add" => return Ok(json!({"status": 200, "value": add(db, line).await?})),
        "list" => {
            let values = db.list(bucket, key).dump().next().await?.map(|found| found.values()).transpose()?;
            return Ok(shown(line, Entry { values: values.unwrap_or_default(), ..Entry::default() }));
        }
        "watch" => {
            let mut events = db.watch(bucket, key).after(line["after"].as_str().unwrap()).once().await?;
            let mut keys = Vec::new();
            while let Some(event) = events.next().await? {
                keys.extend(event.key);
            }
            return Ok(json!({"status": 200, "value": keys}));
        }
        "put" => storing(db.put(bucket, key, value), line).await?,
        "patch" => editing(db.patch(bucket, key, value), line).await?,
        "json_patch" => editing(db.json_patch(bucket, key, value), line).await?,
        "delete" => writing(db.delete(bucket, key), line).await?,
        "delete_many" => db.delete_many(bucket, key).await.map(|_| Version::default())?,
        "renew" => match writing(db.renew(bucket, key, ttl(line).unwrap()), line).await? {
            Some(version) => version,
            None => return Ok(failure(404, false, "no value")),
        },
        other => panic!("{other}"),
    };
    Ok(shown(line, Entry { version, values: Vec::new() }))
}

fn batched(db: &Client, line: &Value) -> BatchLine {
    let ([op, bucket, key], value) = (names(line), line["value"].clone());
    match op {
        "get" => get(db, line).into(),
        "add" => add(db, line).into(),
        "put" => storing(db.put(bucket, key, value), line).into(),
        "patch" => editing(db.patch(bucket, key, value), line).into(),
        "delete" => writing(db.delete(bucket, key), line).into(),
        other => panic!("{other}"),
    }
}

fn names(line: &Value) -> [&str; 3] {
    ["op", "bucket", "key"].map(|name| line[name].as_str().unwrap())
}

fn ttl(line: &Value) -> Option<Duration> {
    line["ttl"].as_u64().map(Duration::from_secs)
}

fn seen(line: &Value) -> Version {
    let [etag, context] = ["if_match", "context"].map(|name| line[name].as_str().map(String::from));
    Version { etag, context }
}

fn get(db: &Client, line: &Value) -> Call<Get> {
    let [_, bucket, key] = names(line);
    let call = db.get(bucket, key).not_before(&seen(line));
    if line["conflicts"] == true { call.conflicts() } else { call }
}

fn add(db: &Client, line: &Value) -> Call<Add> {
    let [_, bucket, key] = names(line);
    let call = db.add(bucket, key, line["add"].as_i64().unwrap()).field(line["field"].as_str().unwrap());
    let bounds = line["min"].as_i64().zip(line["max"].as_i64());
    bounds.into_iter().fold(editing(call, line), |call, (lowest, highest)| call.min(lowest).max(highest))
}

fn writing<K: Replaces>(call: Call<K>, line: &Value) -> Call<K> {
    let call = call.after(&seen(line));
    match line["if_match"].as_str() {
        Some("*") => call.if_exists(),
        Some(_) => call.if_unchanged(&seen(line)),
        None => call,
    }
}

fn storing<K: Replaces + Stores>(call: Call<K>, line: &Value) -> Call<K> {
    let call = ttl(line).into_iter().fold(writing(call, line), Call::ttl);
    if line["if_none_match"] == "*" { call.if_absent() } else { call }
}

fn editing<K: Replaces + Stores + Edits>(call: Call<K>, line: &Value) -> Call<K> {
    storing(if line["keep_ttl"] == true { call.keep_ttl() } else { call }, line)
}

fn shown(line: &Value, Entry { version, values }: Entry) -> Value {
    let one = |value: &rondo_client::Value| json!({"status": 200, "value": value.json::<Value>().unwrap(), "expires": value.expires.map(|at| at.to_string())});
    let mut result = match &values[..] {
        [] => json!({"status": if line["op"] == "get" || line["op"] == "list" { 404 } else { 204 }}),
        [value] => one(value),
        several => json!({"status": 409, "siblings": Vec::from_iter(several.iter().map(one))}),
    };
    (result["etag"], result["context"]) = (version.etag.into(), version.context.into());
    result
}

fn failed(error: Error) -> Value {
    let status = if error.may_pass() { 503 } else { error.problem().map_or(0, |problem| problem.status) };
    failure(status, error.maybe_applied(), error.message())
}
