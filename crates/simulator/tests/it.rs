//! Checks that each simulated fault has its effect. All durations are simulated time.

#![cfg(test)]

use std::collections::HashSet;
use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, SystemTime};

use runtime::net::{TcpListener, TcpStream};
use simulator::{Link, Machine, World};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};

const PORT: u16 = 7;
const SECOND: Duration = Duration::from_secs(1);

async fn start_echo_server(machine: &Machine) {
    let listener = machine.run(TcpListener::bind(machine.address(PORT))).await.unwrap();
    machine.spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            runtime::spawn("echo", async move {
                let (mut reader, mut writer) = tokio::io::split(stream);
                tokio::io::copy(&mut reader, &mut writer).await
            });
        }
    });
}

async fn connect_to_echo_server(world: &World) -> (Machine, TcpStream) {
    let server = world.machine("server");
    start_echo_server(&server).await;
    let stream = TcpStream::connect(server.address(PORT)).await.unwrap();
    (server, stream)
}

#[test]
fn seed_determines_randomness_and_order_of_hash_maps() {
    let draw = |seed| {
        simulator::run(seed, async |_| {
            let set: HashSet<u32> = (0..50).collect();
            (rand::random::<u64>(), Vec::from_iter(set))
        })
    };
    let (number, order) = draw(1);
    assert_eq!(draw(1), (number, order.clone()));
    let (other_number, other_order) = draw(2);
    assert!(other_number != number && other_order != order);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "reads the replaced clocks")]
fn system_clocks_follow_simulated_time_and_machines_offset() {
    simulator::test(async |world| {
        let monotonic = std::time::Instant::now();
        let wall = SystemTime::now();
        sleep(60 * SECOND).await;
        assert_eq!([monotonic.elapsed(), wall.elapsed().unwrap()], [60 * SECOND; 2]);

        let machine = world.machine("a");
        machine.set_clock_offset(-20_000);
        let elapsed = machine.run(async { [monotonic.elapsed(), wall.elapsed().unwrap()] }).await;
        assert_eq!(elapsed, [60 * SECOND, 40 * SECOND]);
    });
}

#[test]
fn link_adds_its_delay_and_limits_bandwidth() {
    simulator::test(async |world| {
        let (server, stream) = connect_to_echo_server(&world).await;
        world.set_link(world.client(), &server, Link { delay: SECOND, ..Link::megabits(8) });
        let sent = world.rng().bytes(5_000_000);
        let mut received = vec![0; sent.len()];
        let (mut reader, mut writer) = tokio::io::split(stream);
        let start = world.now();
        tokio::try_join!(writer.write_all(&sent), reader.read_exact(&mut received)).unwrap();
        assert_eq!((world.now() - start).as_secs(), 6);
        assert!(received == sent);
        assert_eq!(world.bytes_sent(world.client(), &server), 5_000_000);
    });
}

#[test]
fn connection_stalls_during_one_way_cut_and_then_loses_nothing() {
    simulator::test(async |world| {
        let (server, mut stream) = connect_to_echo_server(&world).await;
        world.set_link(&server, world.client(), Link::CUT);
        stream.write_u8(1).await.unwrap();
        assert!(timeout(5 * SECOND, stream.read_u8()).await.is_err());
        assert!(timeout(5 * SECOND, TcpStream::connect(server.address(PORT))).await.is_err());
        assert_eq!(world.bytes_sent(world.client(), &server), 1);
        world.heal();
        assert_eq!(stream.read_u8().await.unwrap(), 1);
    });
}

#[test]
fn paused_process_accepts_connections_and_responds_after_it_resumes() {
    simulator::test(async |world| {
        let (server, _) = connect_to_echo_server(&world).await;
        server.pause();
        let mut stream = TcpStream::connect(server.address(PORT)).await.unwrap();
        stream.write_u8(1).await.unwrap();
        assert!(timeout(60 * SECOND, stream.read_u8()).await.is_err());
        server.resume();
        assert_eq!(stream.read_u8().await.unwrap(), 1);
    });
}

#[test]
fn killed_process_closes_connections_and_refuses_new_ones() {
    simulator::test(async |world| {
        let (server, mut stream) = connect_to_echo_server(&world).await;
        server.kill();
        assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
        let refused = TcpStream::connect(server.address(PORT)).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
    });
}

#[test]
fn rejected_port_resets_connections_and_refuses_new_ones_until_it_reopens() {
    simulator::test(async |world| {
        let (server, mut stream) = connect_to_echo_server(&world).await;
        server.set_port_rejected(PORT, true);
        assert_eq!(stream.read_u8().await.unwrap_err().kind(), ErrorKind::ConnectionReset);
        let refused = TcpStream::connect(server.address(PORT)).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
        server.set_port_rejected(PORT, false);
        TcpStream::connect(server.address(PORT)).await.unwrap();
    });
}

#[test]
fn machine_without_power_is_silent_and_resets_connections_after_its_boot() {
    simulator::test(async |world| {
        let (server, mut stream) = connect_to_echo_server(&world).await;
        server.cut_power();
        stream.write_u8(1).await.unwrap();
        assert!(timeout(5 * SECOND, stream.read_u8()).await.is_err());
        start_echo_server(&server).await;
        assert_eq!(stream.read_u8().await.unwrap_err().kind(), ErrorKind::ConnectionReset);
    });
}

#[test]
fn power_cut_keeps_synced_files_and_loses_some_others() {
    simulator::test(async |world| {
        let machine = world.machine("a");
        let mut survivors = 0;
        for round in 0..20_u8 {
            let write = async {
                storage::internal::replace_file(Path::new("/d/synced"), &[round]).unwrap();
                storage::internal::replace_file_unsynced(Path::new("/d/other"), &[round]).unwrap();
            };
            machine.run(write).await;
            machine.cut_power();
            let contents = |path| machine.disk().contents(Path::new(path));
            assert_eq!(contents("/d/synced"), Some(vec![round]));
            survivors += u32::from(contents("/d/other") == Some(vec![round]));
        }
        assert!(survivors < 20);
    });
}

#[test]
fn slow_disk_delays_blocking_work() {
    simulator::test(async |world| {
        let machine = world.machine("a");
        machine.set_disk_delay(Some(10 * SECOND));
        machine.run(async { runtime::spawn_blocking("read", || ()).await }).await.unwrap();
        assert!((5 * SECOND..=10 * SECOND).contains(&world.now()));
    });
}

#[test]
fn stalled_disk_operation_waits_for_its_release_and_delays_no_other() {
    simulator::test(async |world| {
        let machine = world.machine("a");
        machine.stall_next_disk_operation(sleep(10 * SECOND));
        let read = || machine.spawn(async { runtime::spawn_blocking("read", || ()).await });
        let stalled = read();
        read().await.unwrap().unwrap();
        assert_eq!(world.now().as_secs(), 0);
        stalled.await.unwrap().unwrap();
        assert_eq!(world.now().as_secs(), 10);
    });
}

#[test]
#[should_panic(expected = "tasks panicked on these machines")]
fn panic_in_detached_task_fails_run() {
    simulator::test(async |world| {
        world.machine("a").spawn(async { panic!("injected") });
        sleep(SECOND).await;
    });
}

#[test]
fn timeout_of_reqwest_request_covers_response_body() {
    simulator::test(async |world| {
        let server = world.machine("server");
        let listener = server.run(TcpListener::bind(server.address(80))).await.unwrap();
        server.spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            stream.write_all(b"HTTP/1.1 201 Created\r\ncontent-length: 2\r\n\r\na").await.unwrap();
            sleep(60 * SECOND).await;
        });
        let request = reqwest::Client::new().get("http://server/").timeout(5 * SECOND);
        let response = simulator::http::execute(request).await.unwrap();
        assert_eq!(response.status(), 201);
        assert!(response.text().await.is_err());
        assert_eq!(world.now().as_secs(), 5);
    });
}
