//! The example of docs/clients/rust.md. It needs `rondo dev`, and `rondo bucket set locks mode=linearizable`.
#![allow(clippy::print_stdout, reason = "an example")]

use rondo_client::{Client, Json};

#[tokio::main]
async fn main() -> rondo_client::Result<()> {
    let db = Client::from_env()?;
    db.put("carts", "ann", Json(["tea"])).ttl(std::time::Duration::from_secs(3600)).await?;
    db.update("carts", "ann", |cart| {
        let items: Vec<String> = cart.json()?.unwrap_or_default();
        Ok(Json([items, vec!["figs".into()]].concat()))
    })
    .await?;
    let mut keys = db.list("carts", "").keys();
    while let Some(key) = keys.next().await? {
        println!("{} {:?}", key.name(), db.get("carts", key.name()).await?.text()?);
    }
    let lock = db.lock("report").await?;
    println!("holder number {}", lock.fence());
    lock.release().await
}
