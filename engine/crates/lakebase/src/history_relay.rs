//! Carries the questions of `kubectl lakebase history` from standard input to the page server of the same pod.
//!
//! Each line is a body for `POST /v1/history`, and is answered with one line. Knows nothing about what they mean.

use std::{io::Write, net::SocketAddr, path::PathBuf};

use identity::{Tls, TlsFiles};

use crate::CommandResult;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// A host name in the page server's certificate
    host: String,
    /// The admin port on loopback
    port: u16,
    ca: PathBuf,
    certificate: PathBuf,
    key: PathBuf,
}

pub(crate) fn run(Arguments { host, port, ca, certificate, key }: Arguments) -> CommandResult {
    identity::install_tls_provider();
    let tls = Tls::load(TlsFiles { ca, certificate, key })?.client_config();
    let builder = reqwest::blocking::Client::builder().no_proxy().tls_backend_preconfigured((*tls).clone());
    let client = builder.resolve(&host, SocketAddr::from(([127, 0, 0, 1], port))).build()?;
    for line in std::io::stdin().lines() {
        let request = client.post(format!("https://{host}:{port}/v1/history"));
        let answer = request.header("content-type", "application/json").body(line?).send()?.text()?;
        writeln!(std::io::stdout(), "{}", answer.trim_end())?;
    }
    Ok(())
}
