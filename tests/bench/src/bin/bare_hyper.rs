//! The baseline of `make bench NAME=instructions`: hyper alone, which reads each request and answers with bytes that a node has sent.
//!
//! `bare_hyper ADDRESS FILE`, where the file has a whole HTTP response.

use std::error::Error;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let [_, address, file] = &Vec::from_iter(std::env::args())[..] else {
        return Err("usage: bare_hyper ADDRESS FILE".into());
    };
    let response = parse(&std::fs::read_to_string(file)?).ok_or("the file has no HTTP response")?;
    let listener = tokio::net::TcpListener::bind(address).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        let answer = |request: Request<Incoming>| async { request.collect().await.map(|_| response.clone()) };
        // The client ends a connection as it likes.
        let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service_fn(answer)).await;
    }
}

fn parse(text: &str) -> Option<Response<Full<Bytes>>> {
    let (head, body) = text.split_once("\r\n\r\n")?;
    let headers = head.lines().filter_map(|line| line.split_once(": "));
    let response = Response::builder().status(head.split(' ').nth(1)?);
    let response = headers.fold(response, |response, (name, value)| response.header(name, value));
    response.body(Full::from(body.to_owned())).ok()
}
