//! Launches Apache Kafka in KRaft mode, on the brokers' ports. Each node is both a broker and a
//! controller.
//!
//! The servers have their default settings. Syncing is a setting of a topic, so one cluster serves
//! both [`System::Kafka`] and [`System::KafkaDefault`].

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use cli::cluster::Service::Broker;
use futures_util::future::try_join_all;
use tokio::process::Command;

use super::cluster::{Cluster, Member};
use super::readiness::Probe;
use super::server::ClusterDir;
use super::system::System;

/// Any 16 bytes in base64.
const CLUSTER_ID: &str = "cXVhcnRldC1iZW5jaC0wMQ";
/// The heap and collector settings of `kafka-server-start.sh`.
const JVM_OPTIONS: [&str; 6] = [
    "-Xms1G",
    "-Xmx1G",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:+ExplicitGCInvokesConcurrent",
];
/// Keeps the compiler threads alive, because the warm-up reads their CPU time.
pub(crate) const KEEP_COMPILER_THREADS: &str = "-XX:-UseDynamicNumberOfCompilerThreads";
const LOG_LEVEL: &str = "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn";

pub(super) async fn start(
    dir: &ClusterDir<'_>,
    system: System,
    nodes: u16,
) -> anyhow::Result<Cluster> {
    let jars = dir.program(System::Kafka)?;
    let version = version(jars)?;
    let class_path = &jars.join("*").to_string_lossy().into_owned();
    let member = async |number| {
        let name = format!("kafka-{number}");
        let config = configuration(dir, &name, number, nodes);
        let file = dir.write(&format!("{name}.properties"), &config)?;
        format_storage(class_path, &file).await?;
        let mut spec = dir.spec(&name, "java".as_ref(), &JVM_OPTIONS);
        spec.command.args([
            KEEP_COMPILER_THREADS,
            LOG_LEVEL,
            "-cp",
            class_path,
            "kafka.Kafka",
            &file,
        ]);
        Member::start(spec, dir.port(Broker, number))
    };
    let members = try_join_all((1..=nodes).map(member)).await?;
    let mut cluster = Cluster::ready(system, members, Probe::Kafka).await?;
    cluster.version = version;
    Ok(cluster)
}

fn configuration(dir: &ClusterDir<'_>, name: &str, number: u16, nodes: u16) -> String {
    let voter = |number| format!("{number}@127.0.0.1:{}", dir.peer_port(Broker, number));
    let voters = (1..=nodes).map(voter).collect::<Vec<_>>().join(",");
    let port = dir.port(Broker, number);
    let peer_port = dir.peer_port(Broker, number);
    format!(
        "process.roles=broker,controller\nnode.id={number}\ncontroller.quorum.voters={voters}\n\
         listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{peer_port}\n\
         controller.listener.names=CONTROLLER\nlog.dirs={}\n",
        dir.path(name)
    )
}

/// Initializes a node's data directory, as `kafka-storage.sh format` does.
async fn format_storage(class_path: &str, config_file: &str) -> anyhow::Result<()> {
    let output = Command::new("java")
        // A short-lived JVM finishes sooner without the optimizing compiler.
        .args(["-XX:TieredStopAtLevel=1", LOG_LEVEL, "-cp", class_path, "kafka.tools.StorageTool"])
        .args(["format", "--cluster-id", CLUSTER_ID, "--config", config_file])
        .kill_on_drop(true)
        .output()
        .await
        .context("cannot start `java`; Kafka needs a JDK, version 17 or later, on PATH")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "cannot format Kafka's data directory: {}", errors.trim());
    Ok(())
}

/// Reads the version from the name of the server's jar.
fn version(jars: &Path) -> anyhow::Result<String> {
    let entries = fs::read_dir(jars).with_context(|| format!("cannot list {}", jars.display()))?;
    let version = entries.flatten().find_map(|entry| jar_version(entry.file_name().to_str()?));
    version.with_context(|| {
        format!("{} contains no kafka_*.jar; set --kafka to Kafka's `libs`", jars.display())
    })
}

/// Parses `kafka_2.13-4.4.0.jar`, where 2.13 is the Scala version.
fn jar_version(name: &str) -> Option<String> {
    let (_, version) = name.strip_prefix("kafka_")?.strip_suffix(".jar")?.split_once('-')?;
    Some(version.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_comes_only_from_server_jar() {
        assert_eq!(jar_version("kafka_2.13-4.4.0.jar").as_deref(), Some("4.4.0"));
        assert_eq!(jar_version("kafka-clients-4.4.0.jar"), None);
        assert_eq!(jar_version("kafka_2.13-4.4.0.jar.asc"), None);
    }
}
