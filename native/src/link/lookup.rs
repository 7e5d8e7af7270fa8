//! Name lookups, single-flight for each address.
//!
//! The system's resolver blocks, for 5 s or more if a name server is down, and cannot be cancelled. So each lookup has a
//! thread of its own: in the runtime's small pool, it would delay other lookups and the compression of messages. A
//! lookup outlives a caller that gives up, and the next caller waits for the same one.

use crate::locks::lock;
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// Longer than the resolver takes to give up on two name servers, by its default settings.
const WAIT: Duration = Duration::from_secs(30);

/// The addresses of a name, or why there are none.
type Lookup = Result<Vec<SocketAddr>, String>;
type Resolver = fn(&str) -> io::Result<Vec<SocketAddr>>;

static RUNNING: Mutex<BTreeMap<String, watch::Receiver<Option<Lookup>>>> = Mutex::new(BTreeMap::new());

/// The socket addresses of `host:port`.
pub async fn resolve(address: &str) -> Lookup {
    match address.parse() {
        Ok(numeric) => Ok(vec![numeric]),
        Err(_) => wait_for(address, |address| Ok(address.to_socket_addrs()?.collect()), WAIT).await,
    }
}

async fn wait_for(address: &str, resolver: Resolver, limit: Duration) -> Lookup {
    let mut lookup =
        join(address, resolver).map_err(|error| format!("its name cannot be looked up: {error}"))?;
    let result = timeout(limit, lookup.wait_for(Option::is_some)).await;
    let result = result.ok().and_then(|result| result.ok()?.clone());
    result.unwrap_or_else(|| Err(format!("the name servers (DNS) gave no answer in {} s", limit.as_secs())))
}

/// The running lookup of an address. It is started if there is none.
fn join(address: &str, resolver: Resolver) -> io::Result<watch::Receiver<Option<Lookup>>> {
    let mut running = lock(&RUNNING);
    if let Some(lookup) = running.get(address) {
        return Ok(lookup.clone());
    }
    let (sender, lookup) = watch::channel(None);
    let name = address.to_owned();
    std::thread::Builder::new().name("flotta-lookup".into()).spawn(move || {
        let result = resolver(&name).map_err(|error| error.to_string());
        lock(&RUNNING).remove(&name);
        sender.send_replace(Some(result));
    })?;
    running.insert(address.to_owned(), lookup.clone());
    Ok(lookup)
}

#[cfg(test)]
mod tests {
    use super::*;

    static NAME_SERVER: Mutex<()> = Mutex::new(());

    fn slow(_: &str) -> io::Result<Vec<SocketAddr>> {
        drop(lock(&NAME_SERVER));
        Ok(vec![([127, 0, 0, 1], 1).into()])
    }

    fn failing(_: &str) -> io::Result<Vec<SocketAddr>> {
        Err(io::Error::other("no such name"))
    }

    #[test]
    fn slow_lookups_delay_no_other_and_serve_the_next_caller() {
        let runtime = crate::io::handle();
        let stall = lock(&NAME_SERVER);
        for number in 0..8 {
            let error =
                runtime.block_on(wait_for(&format!("slow-{number}:1"), slow, Duration::ZERO)).unwrap_err();
            assert!(error.contains("DNS"), "{error}");
        }
        assert_eq!(runtime.block_on(wait_for("other:1", failing, WAIT)), Err("no such name".to_owned()));
        let mut lookup = join("slow-0:1", failing).unwrap();
        drop(stall);
        let result = runtime.block_on(lookup.wait_for(Option::is_some)).unwrap().clone();
        assert_eq!(result, Some(Ok(slow("").unwrap())));
        assert!(runtime.block_on(wait_for("slow-0:1", failing, WAIT)).is_err(), "no result is cached");
    }
}
