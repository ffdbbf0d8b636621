//! Clients with certificates, for the ports of members that require TLS.

use std::path::{Path, PathBuf};

use driver::Connection;
use identity::{Role, Tls, ca};
use pgtypes::BranchId;
use serde_json::Value;

use super::{PATIENCE, log};

/// The `[tls]` table of the members in these tests, before [`Authority::switch_on`].
const TLS_OFF: &str = "mode = \"off\"\ni_know_this_is_insecure = true\n";

/// A branch of the same lakebase as [`log`].
pub const OTHER_BRANCH: BranchId = BranchId([0x55; 16]);

pub struct Authority(PathBuf);

impl Authority {
    pub fn new(root: &Path) -> Authority {
        let directory = root.join("certificates");
        ca::init(&directory, log().cluster).unwrap();
        Authority(directory)
    }

    pub fn client(&self, role: Role, branch: Option<BranchId>) -> Tls {
        Tls::load_once(ca::issue_for(&self.0, branch, role, "client", &[]).unwrap()).unwrap()
    }

    /// Returns a member's configuration with TLS required.
    pub fn switch_on(&self, config: &str, role: Role, branch: Option<BranchId>) -> String {
        let files = ca::issue_for(&self.0, branch, role, role.as_str(), &["127.0.0.1".to_owned()]).unwrap();
        let (ca, certificate, key) = (files.ca, files.certificate, files.key);
        config.replace(
            TLS_OFF,
            &format!("mode = \"required\"\nca = {ca:?}\ncertificate = {certificate:?}\nkey = {key:?}\n"),
        )
    }
}

/// Sends `request`, and reads until `take` makes something of all that was received. `prelude` is sent before the handshake, and
/// is answered by one byte. `None` if nothing listens on `port`.
pub fn exchange<T>(
    port: u16,
    tls: &Tls,
    prelude: &[u8],
    request: &[u8],
    mut take: impl FnMut(&[u8]) -> Option<T>,
) -> Option<T> {
    let talk = async {
        let mut connection: Connection = driver::connect(&format!("127.0.0.1:{port}"), PATIENCE).await.ok()?;
        if !prelude.is_empty() {
            connection.write_all(prelude.to_vec()).await.0.unwrap();
            connection.read(Vec::with_capacity(1)).await.0.unwrap();
        }
        let mut connection = connection.upgrade_client(tls.client_config(), "127.0.0.1").await.unwrap();
        connection.write_all(request.to_vec()).await.0.unwrap();
        let mut received = Vec::new();
        loop {
            let (count, bytes) = connection.read(Vec::with_capacity(1 << 16)).await;
            assert!(count.unwrap() > 0, "closed after {:?}", String::from_utf8_lossy(&received));
            received.extend(bytes);
            if let Some(taken) = take(&received) {
                return Some(taken);
            }
        }
    };
    driver::run_core(async { driver::timeout(PATIENCE, talk).await.unwrap() }).unwrap()
}

/// Status and body of the answer to an HTTP request; `None` if nothing listens on `port`.
pub fn call(port: u16, tls: &Tls, method: &str, path: &str, body: &Value) -> Option<(u16, Value)> {
    let body = body.to_string();
    let request = format!(
        "{method} {path} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    exchange(port, tls, &[], request.as_bytes(), |received| {
        let (head, body) = str::from_utf8(received).ok()?.split_once("\r\n\r\n")?;
        Some((head.split(' ').nth(1)?.parse().ok()?, serde_json::from_str(body).ok()?))
    })
}
