//! The flags and lookups that `quartet` shares with the programs which it runs, such as
//! `quartet-backup`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use anyhow::Context;
use client::Url;
use client::credentials::TokenFile;
use http::HeaderValue;

use crate::args::GlobalArgs;
use crate::cluster::{Cluster, Node, Service};
use crate::http::{CertificateArgs, Http, read_token};
use crate::output::Output;
use crate::program;

// The global flags of `quartet`. A doc comment would replace the description of the program.
#[derive(Debug, clap::Args)]
pub struct SharedArgs {
    #[command(flatten)]
    global: GlobalArgs,

    #[command(flatten)]
    certificate: CertificateArgs,
}

impl SharedArgs {
    /// Joins the repeated `--endpoint` flags of the command line that was parsed.
    pub fn join_endpoints(&mut self, line: &[OsString]) {
        self.global.join_endpoints(line);
    }

    /// Returns the format of `--output`.
    #[must_use]
    pub const fn output(&self) -> Output {
        self.global.output
    }

    /// Returns the file of `--ca-file`.
    #[must_use]
    pub fn ca_file(&self) -> Option<&Path> {
        self.global.ca_file.as_deref()
    }

    /// Opens `--token-file`, unless a token overrides it. This item is internal to Quartet.
    #[doc(hidden)]
    pub fn open_token_file(&self) -> anyhow::Result<Option<Arc<TokenFile>>> {
        let path = self.certificate.effective_token_file(self.global.token.as_deref());
        let Some(path) = path.map(Path::to_owned) else { return Ok(None) };
        let read = move || {
            let mut value =
                HeaderValue::try_from(format!("Bearer {}", read_token(&path)?).into_bytes())?;
            value.set_sensitive(true);
            anyhow::Ok(value)
        };
        Ok(Some(TokenFile::new(read()?, move || Ok(read()?))))
    }

    /// Takes the defaults of `--ca-file` and `--token-file` from an archiver's secrets directory. This
    /// item is internal to Quartet.
    #[doc(hidden)]
    pub fn use_secrets_dir(&mut self, directory: &Path) -> anyhow::Result<()> {
        // A file that is not accessible counts as present, so that reading it reports the reason.
        let find = |name: &str| {
            Some(directory.join(name)).filter(|path| path.try_exists().unwrap_or(true))
        };
        let ca_file = find("ca.pem");
        let token_file = find("archive.token");
        anyhow::ensure!(
            ca_file.is_some() || token_file.is_some(),
            "--secrets-dir {} has neither ca.pem nor archive.token",
            directory.display()
        );
        if self.global.ca_file.is_none() {
            self.global.ca_file = ca_file;
        }
        let has_token = self.global.token.as_deref().is_some_and(|token| !token.is_empty());
        if !has_token && self.certificate.token_file.is_none() {
            self.certificate.token_file = token_file;
        }
        Ok(())
    }

    /// Returns the distinct URLs of `--endpoint`, or else those of `QUARTET_ENDPOINT`.
    pub fn endpoints(&self) -> anyhow::Result<Vec<Url>> {
        let list = crate::args::endpoints_or_variable(self.global.endpoint.clone())?;
        let mut urls = Vec::new();
        for url in list.iter().flat_map(|list| list.split(',')) {
            let url = url.parse()?;
            if !urls.contains(&url) {
                urls.push(url);
            }
        }
        Ok(urls)
    }

    /// Returns the URLs of the nodes that `service` can have in the local cluster.
    pub fn local_urls(&self, service: Service) -> anyhow::Result<Vec<Url>> {
        // The data directory is a placeholder: the URLs do not depend on it.
        let cluster = Cluster::new(Path::new("data"), self.global.port_offset)?;
        let nodes = Node::all().filter(|node| node.service == service);
        nodes.map(|node| Ok(cluster.url(node).parse()?)).collect()
    }

    /// Returns the settings of a client with the token and the certificates. It does not retry.
    pub fn client_config(&self) -> anyhow::Result<client::http::Config> {
        Ok(Http::new(self.global.token.as_deref(), self.ca_file(), &self.certificate)?.config())
    }
}

/// Returns the path of a Quartet program, which is next to the running one or on `PATH`.
pub fn find_program(name: &str) -> anyhow::Result<PathBuf> {
    program::find(&program::own_directory()?, name).with_context(|| {
        format!("cannot find {name} next to this program or on PATH; install it on this machine")
    })
}

/// Returns a command that runs `program` with the global flags that `quartet` has parsed.
pub(crate) fn command(
    program: &Path,
    global: &GlobalArgs,
    certificate: &CertificateArgs,
) -> Command {
    let mut command = Command::new(program);
    if global.output == Output::Json {
        command.arg("--output=json");
    }
    if global.port_offset > 0 {
        command.arg(format!("--port-offset={}", global.port_offset));
    }
    if let Some(endpoint) = &global.endpoint {
        command.arg(format!("--endpoint={endpoint}"));
    }
    // Other users can read the arguments of a process, but not its environment.
    if let Some(file) = certificate.effective_token_file(global.token.as_deref()) {
        command.env("QUARTET_TOKEN_FILE", file).env_remove("QUARTET_TOKEN");
    } else if let Some(token) = &global.token {
        command.env("QUARTET_TOKEN", token).env_remove("QUARTET_TOKEN_FILE");
    }
    for (variable, file) in [
        ("QUARTET_CA_FILE", &global.ca_file),
        ("QUARTET_CERT_FILE", &certificate.cert_file),
        ("QUARTET_KEY_FILE", &certificate.key_file),
    ] {
        if let Some(file) = file {
            command.env(variable, file);
        }
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{self, Args};

    #[test]
    fn arguments_are_forwarded_and_token_moves_to_environment() {
        let line =
            "quartet --token secret -o json backup --endpoint a:1 restore --from x -- --name b";
        let line: Vec<_> = line.split(' ').map(OsString::from).collect();
        let Args { command: args::Command::Backup(args), global, certificate } =
            Args::from_line(&line)
        else {
            panic!("not backup")
        };
        let mut command = command(Path::new("program"), &global, &certificate);
        command.args(args.arguments);
        let arguments: Vec<_> = command.get_args().collect();
        assert_eq!(
            arguments.join(" ".as_ref()),
            "--output=json --endpoint=http://a:1 restore --from x -- --name b"
        );
        let token = ("QUARTET_TOKEN".as_ref(), Some("secret".as_ref()));
        assert!(command.get_envs().any(|variable| variable == token));
    }
}
