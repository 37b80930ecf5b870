//! HTTP/2 at the frame level: advertised limits, rapid reset and GOAWAY.

use std::collections::BTreeMap;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::raw::{Raw, TIMEOUT};
use crate::running;

/// The client's connection preface with an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// `GET /` of `http://trial` (RFC 7541, appendix A).
const GET: &[u8] = b"\x82\x84\x86\x41\x05trial";

const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
/// The ACK flag of PING and SETTINGS.
const ACK: u8 = 1;
/// The flags `END_HEADERS` and `END_STREAM`.
const END_REQUEST: u8 = 5;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let len = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&len[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Returns the payload of the next frame of this type, acknowledging pings meanwhile.
async fn next(raw: &mut Raw, expected: u8) -> Vec<u8> {
    let next = async {
        loop {
            let mut head = [0; 9];
            raw.0.read_exact(&mut head).await.unwrap();
            let [a, b, c, kind, flags, ..] = head;
            let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
            raw.0.read_exact(&mut payload).await.unwrap();
            if kind == expected {
                return payload;
            }
            if kind == PING && flags != ACK {
                raw.0.write_all(&frame(PING, ACK, 0, &payload)).await.unwrap();
            }
        }
    };
    timeout(TIMEOUT, next).await.expect("the frame arrives")
}

/// The error code of a GOAWAY.
fn reason(goaway: &[u8]) -> u32 {
    u32::from_be_bytes(goaway[4..8].try_into().unwrap())
}

#[tokio::test]
async fn settings_advertise_limits_and_no_extended_connect() {
    let server = running(|_| ()).await;
    let mut raw = Raw::connect(&server).await;
    raw.send(PREFACE).await;
    let settings = next(&mut raw, SETTINGS).await;
    let settings: BTreeMap<u16, u32> = settings
        .chunks(6)
        .map(|entry| {
            let (name, value) = entry.split_at(2);
            let name = u16::from_be_bytes(name.try_into().unwrap());
            (name, u32::from_be_bytes(value.try_into().unwrap()))
        })
        .collect();
    assert_eq!(settings.get(&3), Some(&8192), "MAX_CONCURRENT_STREAMS: {settings:?}");
    assert_eq!(settings.get(&6), Some(&(64 * 1024)), "MAX_HEADER_LIST_SIZE: {settings:?}");
    assert_eq!(settings.get(&8), None, "ENABLE_CONNECT_PROTOCOL: {settings:?}");
}

#[tokio::test]
async fn rapid_reset_closes_connection() {
    const ENHANCE_YOUR_CALM: u32 = 11;
    let server = running(|_| ()).await;
    let mut raw = Raw::connect(&server).await;
    // More than the 4,096 pending resets that the server allows.
    let resets = (0..4500_u32).flat_map(|n| {
        let stream = 2 * n + 1;
        [frame(HEADERS, END_REQUEST, stream, GET), frame(RST_STREAM, 0, stream, &[0, 0, 0, 8])]
            .concat()
    });
    raw.send(&PREFACE.iter().copied().chain(resets).collect::<Vec<_>>()).await;
    assert_eq!(reason(&next(&mut raw, GOAWAY).await), ENHANCE_YOUR_CALM);
}

#[tokio::test]
async fn shutdown_sends_goaway_without_error() {
    let server = running(|_| ()).await;
    let mut raw = Raw::connect(&server).await;
    raw.send(PREFACE).await;
    raw.send(&frame(HEADERS, END_REQUEST, 1, GET)).await;
    next(&mut raw, HEADERS).await;
    let error_code = async { reason(&next(&mut raw, GOAWAY).await) };
    let (error_code, ()) = tokio::join!(error_code, server.stop());
    assert_eq!(error_code, 0, "no error");
}
