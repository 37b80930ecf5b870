//! The CLI against a scripted server: responses of a newer version, and failures.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Output;

use serde_json::{Value, json};

use super::Cluster;

/// Runs a command against a server that sends `response` to every request and then closes the
/// connection. Returns the command's output and the request lines.
fn run(arguments: &[&str], response: &str) -> (Output, Vec<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let endpoint = format!("{address}/prefix");
    let mut command = Cluster::new().command(&[&["--endpoint", &endpoint], arguments].concat());
    std::thread::scope(|scope| {
        let server = scope.spawn(|| {
            listener.incoming().map_while(|stream| serve(&stream.unwrap(), response)).collect()
        });
        let output = command.output();
        // A connection without a request stops the server.
        drop(TcpStream::connect(address));
        (output.unwrap(), server.join().unwrap())
    })
}

fn serve(mut stream: &TcpStream, response: &str) -> Option<String> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map(Result::unwrap);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let request_line = head.first()?.clone();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: "));
    reader.read_exact(&mut vec![0; length.map_or(0, |length| length.parse().unwrap())]).unwrap();
    stream.write_all(response.as_bytes()).unwrap();
    Some(request_line)
}

fn response(status: u16, body: &Value) -> String {
    format!("HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{body}")
}

#[test]
fn json_output_keeps_fields_of_newer_server() {
    let body = json!({ "name": "jobs", "config": { "future_setting": 1 }, "future": true });
    let (output, requests) =
        run(&["--output", "json", "queue", "show", "jobs"], &response(200, &body));
    assert_eq!(serde_json::from_slice::<Value>(&output.stdout).unwrap(), body, "{output:?}");
    assert_eq!(requests, ["GET /prefix/v1/queues/jobs HTTP/1.1"]);
}

#[test]
fn failed_write_is_sent_once_and_reports_its_outcome() {
    let no_leader = response(503, &json!({ "code": "no-leader", "detail": "retry shortly" }));
    for (response, message) in
        [("", "may or may not have been executed"), (&*no_leader, "retry shortly (503 no-leader)")]
    {
        let (output, requests) = run(&["lease", "grant", "5"], response);
        assert_eq!(output.status.code(), Some(1));
        assert!(String::from_utf8_lossy(&output.stderr).contains(message), "{output:?}");
        assert_eq!(requests, ["POST /prefix/v1/leases HTTP/1.1"]);
    }
}

#[test]
fn status_lists_foreign_process_only_as_node_of_its_service() {
    let cluster = Cluster::new();
    let broker = response(200, &json!({ "service": "quartet-broker" }));
    let not_found = response(404, &json!({}));
    let servers = [(7070, &broker), (8080, &broker), (6300, &not_found)];
    let output = std::thread::scope(|scope| {
        for (port, response) in servers {
            let listener = TcpListener::bind(("127.0.0.1", cluster.port(port))).unwrap();
            scope.spawn(move || {
                listener.incoming().map_while(|stream| serve(&stream.unwrap(), response)).count()
            });
        }
        let data = cluster.data().to_str().unwrap();
        let output = cluster.run(&["--output", "json", "status", "--data", data]);
        for (port, _) in servers {
            drop(TcpStream::connect(("127.0.0.1", cluster.port(port))));
        }
        output
    });
    let status: Value = serde_json::from_slice(&output.stdout).unwrap();
    let names: Vec<_> = status.as_array().unwrap().iter().map(|row| &row["name"]).collect();
    assert_eq!(names, ["broker-1"], "{status}");
}

#[test]
fn partial_result_fails_in_both_formats_unless_accepted() {
    let late = json!({ "ok": 0, "results": [{ "ack_id": "1", "result": "late" }] });
    let group = json!({ "name": "g", "state": "Empty", "strategy": "", "lag": 0, "members": [],
        "offsets": [{ "topic": "t", "partition": 0, "committed": 1 }] });
    let topic = json!({ "name": "t", "partitions": 1, "replicas": 1, "retention": {},
        "compact_by_key": false, "created_at": "", "subscriptions": [], "messages": 0, "bytes": 0,
        "partition_stats": [], "placement": [] });
    let stayed = json!({ "moved": 0, "stayed": [{ "group": 1, "reason": "" }] });
    for (line, body, message) in [
        ("queue ack q 1", late, "not accepted"),
        ("queue reply q 1 x", json!({ "result": "late" }), "not accepted"),
        ("sub test t s", json!({ "delivered": false, "detail": "" }), "did not accept"),
        ("queue redrive q", json!({ "moved": 1, "left": 2 }), "--allow-incomplete"),
        ("queue request q x", json!({ "correlation_id": "c" }), "--allow-incomplete"),
        ("consumer-group show g", group, "--allow-incomplete"),
        ("topic ls", json!({ "topics": [topic] }), "--allow-incomplete"),
        ("broker transfer --from b", stayed, "--allow-incomplete"),
    ] {
        let arguments: Vec<&str> = line.split(' ').collect();
        let run_with = |flag| run(&[&arguments[..], &[flag]].concat(), &response(200, &body)).0;
        for format in ["--output=table", "--output=json"] {
            let output = run_with(format);
            assert_eq!(output.status.code(), Some(1), "{line}: {output:?}");
            assert!(
                String::from_utf8_lossy(&output.stderr).contains(message),
                "{line}: {output:?}"
            );
        }
        if message == "--allow-incomplete" {
            assert!(run_with(message).status.success(), "{line}");
        }
    }
}
