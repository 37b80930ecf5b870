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
