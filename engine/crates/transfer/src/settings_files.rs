//! Disables the lines of PostgreSQL's settings files that need a file which an import leaves behind. No server would start with
//! them.

use std::path::Path;

/// The files with settings. A value in the second one wins.
pub(crate) const SETTINGS_FILES: [&str; 2] = ["postgresql.conf", "postgresql.auto.conf"];
const INCLUDES: [&str; 3] = ["include", "include_dir", "include_if_exists"];
const TLS_FILES: [&str; 6] =
    ["ssl_cert_file", "ssl_key_file", "ssl_ca_file", "ssl_crl_file", "ssl_crl_dir", "ssl_dh_params_file"];
const MARK: &[u8] = b"# Disabled by the import: ";

/// The rules for the lines of one data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Settings {
    /// The server's certificate and key stay usable, and so `ssl` can stay on.
    keeps_tls: bool,
}

impl Settings {
    /// `files`: the contents of [`SETTINGS_FILES`], in that order.
    pub(crate) fn of(files: &[Vec<u8>]) -> Settings {
        let settings: Vec<_> = files.iter().flat_map(|file| lines(file)).map(setting).collect();
        let is_kept = |wanted: &str| settings.iter().rfind(|(name, _)| name == wanted).is_some_and(|(_, it)| stays(it));
        Settings { keeps_tls: is_kept("ssl_cert_file") && is_kept("ssl_key_file") }
    }

    /// The lines that [`Settings::rewrite`] disables, for the user.
    pub(crate) fn disabled(self, file: &[u8]) -> impl Iterator<Item = String> {
        let disabled = lines(file).map(setting).filter(move |setting| self.needs_a_lost_file(setting));
        disabled.map(|(name, value)| format!("{name} = '{value}'"))
    }

    /// The file with those lines as comments. All other bytes stay.
    pub(crate) fn rewrite(self, file: &[u8]) -> Vec<u8> {
        let mark = |line| if self.needs_a_lost_file(&setting(line)) { MARK } else { b"" };
        lines(file).flat_map(|line| [mark(line), line]).flatten().copied().collect()
    }

    fn needs_a_lost_file(self, (name, value): &(String, String)) -> bool {
        if name == "ssl" {
            let is_off = matches!(&*value.to_ascii_lowercase(), "off" | "of" | "false" | "f" | "no" | "n" | "0");
            return !is_off && !self.keeps_tls;
        }
        (INCLUDES.contains(&&**name) || TLS_FILES.contains(&&**name)) && !value.is_empty() && !stays(value)
    }
}

/// Whether a server with another data directory finds the file.
fn stays(path: &str) -> bool {
    Path::new(path).is_absolute() && Path::new(path).exists()
}

fn lines(file: &[u8]) -> impl Iterator<Item = &[u8]> {
    file.split_inclusive(|byte| *byte == b'\n')
}

/// A line's name in lower case, and its value. The `=` and the quotes are optional (`guc-file.l`).
fn setting(line: &[u8]) -> (String, String) {
    let line = String::from_utf8_lossy(line);
    let line = line.trim();
    let (name, rest) = line.split_at(line.find([' ', '\t', '=', '\'']).unwrap_or(line.len()));
    let rest = rest.trim_start_matches([' ', '\t', '=']);
    let value = match rest.strip_prefix('\'') {
        Some(quoted) => quoted.split('\'').next(),
        None => rest.split([' ', '\t', '#']).next(),
    };
    (name.to_ascii_lowercase(), value.unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_disabled(text: &str) -> bool {
        let file = text.as_bytes().to_vec();
        Settings::of(std::slice::from_ref(&file)).rewrite(&file) != file
    }

    #[test]
    fn lines_that_need_a_lost_file_are_disabled() {
        for text in [
            "include_dir = 'conf.d'",
            "include 'x.conf'\r\n",
            "  INCLUDE_IF_EXISTS='x'",
            "include\t'/no/such/file'",
            "ssl = on",
            "ssl=TRUE # of the server",
            "ssl_ca_file = 'root.crt'",
            "ssl on\nssl_cert_file = '/dev/null'",
        ] {
            assert!(is_disabled(text), "{text}");
        }
    }

    #[test]
    fn other_lines_stay() {
        for text in [
            "#include_dir = 'conf.d'",
            "included = 1",
            "",
            "work_mem = 1MB # include 'x'",
            "include '/dev/null'",
            "ssl = off",
            "ssl_ca_file = ''",
            "ssl = on\nssl_cert_file = '/dev/null'\nssl_key_file = '/dev/null'",
        ] {
            assert!(!is_disabled(text), "{text}");
        }
    }

    #[test]
    fn only_the_disabled_line_changes() {
        let rewritten = Settings::of(&[]).rewrite(b"a = '\xe4'\r\nssl = on\nb = 2");

        assert_eq!(b"a = '\xe4'\r\n# Disabled by the import: ssl = on\nb = 2", &rewritten[..]);
    }
}
