//! `quartet replica import-redis` from a scripted Redis. `scripts/clients` uses the real one.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Output;

use super::Cluster;
use crate::node::Node;

/// Serves one connection as a Redis whose database 0 has `keys`, each with the value `new`.
fn serve_source(mut stream: &TcpStream, keys: &[&str]) {
    let bulk = |text: &str| format!("${}\r\n{text}\r\n", text.len());
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    while let Some(header) = lines.next() {
        let words = header[1..].parse().unwrap();
        let request: Vec<String> = (0..words).map(|_| lines.nth(1).unwrap()).collect();
        let exists = request.get(1).is_some_and(|key| keys.contains(&key.as_str()));
        let reply = match request[0].as_str() {
            "INFO" if keys.is_empty() => bulk(""),
            "INFO" => bulk(&format!("db0:keys={},expires=0\r\n", keys.len())),
            "SELECT" if request[1] == "0" => "+OK\r\n".to_owned(),
            "SCAN" => {
                let names: String = keys.iter().map(|key| bulk(key)).collect();
                format!("*2\r\n{}*{}\r\n{names}", bulk("0"), keys.len())
            }
            "EXISTS" if request[1] == "foreign" => "-MOVED 1 127.0.0.1:1\r\n".to_owned(),
            "EXISTS" => format!(":{}\r\n", u8::from(exists)),
            "TYPE" => "+string\r\n".to_owned(),
            "STRLEN" => ":3\r\n".to_owned(),
            "GET" => bulk("new"),
            "PTTL" => ":-1\r\n".to_owned(),
            _ => "-ERR unexpected command\r\n".to_owned(),
        };
        stream.write_all(reply.as_bytes()).unwrap();
    }
}

fn import(keys: &[&str], target: &str, flags: &[&str]) -> Output {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let source = listener.local_addr().unwrap().to_string();
    let mut command = Cluster::new().command(&["replica", "import-redis", "--from", &source]);
    std::thread::scope(|scope| {
        scope.spawn(|| serve_source(&listener.accept().unwrap().0, keys));
        let output = command.args(["--to", target]).args(flags).output();
        // This ends the server if the command has not connected.
        drop(TcpStream::connect(&source));
        output.unwrap()
    })
}

/// Sends inline commands, and returns the words of their replies, without lengths.
fn call(target: &str, commands: &str) -> String {
    let mut stream = TcpStream::connect(target).unwrap();
    stream.write_all(format!("{}\r\nQUIT\r\n", commands.replace("; ", "\r\n")).as_bytes()).unwrap();
    let replies = std::io::read_to_string(stream).unwrap();
    let words: Vec<&str> =
        replies.lines().filter(|line| !line.starts_with('$') && *line != "+OK").collect();
    words.join(" ")
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_that_only_replica_has_fail_import_unless_kept_or_deleted() {
    const STATE: &str = "GET color; EXISTS revoked; SELECT 3; EXISTS drained";
    let target = format!("127.0.0.1:{}", testkit::free_port());
    let _replica = Node::start_with("replica", &format!("[redis]\nlisten = [{target:?}]")).await;
    call(&target, "SET color old; SET revoked 1; SELECT 3; RPUSH drained job");

    let refused = import(&["color"], &target, &["--replace"]);
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    let listed = String::from_utf8_lossy(&refused.stdout);
    assert!(
        listed.contains("0, key \"revoked\"") && listed.contains("3, key \"drained\""),
        "{refused:?}"
    );
    assert_eq!(call(&target, STATE), "old :1 :1");

    let kept = import(&["color"], &target, &["--replace", "--allow-incomplete"]);
    assert!(kept.status.success(), "{kept:?}");
    assert!(!String::from_utf8_lossy(&kept.stderr).contains("; 0 differed"), "{kept:?}");
    assert_eq!(call(&target, STATE), "new :1 :1");

    let deleted = import(&["color"], &target, &["--delete-extra"]);
    assert!(deleted.status.success(), "{deleted:?}");
    assert_eq!(call(&target, STATE), "new :0 :0");

    call(&target, "SET list:quartet-import:0123456789abcdef 1 EX 600");
    assert!(import(&["color"], &target, &[]).status.success());
    assert_eq!(import(&[], &target, &["--replace"]).status.code(), Some(1));

    // An empty node of a Redis Cluster says nothing about the slots of the others.
    call(&target, "SET foreign 1");
    assert!(import(&[], &target, &["--delete-extra"]).status.success());
    assert_eq!(call(&target, "EXISTS color; EXISTS foreign"), ":0 :1");
}
