//! A small S3 server that behaves in ways the real test server does not: like S3 itself, like Ceph, or like a proxy in front.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServerBehaviour {
    /// The bucket retains objects by default (Object Lock): each upload needs a checksum.
    WantsChecksums,
    /// A proxy in front (nginx, `proxy_next_upstream`) sends each request twice and returns the second answer.
    RepeatsRequests,
    /// Reads of missing objects are answered "access denied", as by Ceph, and by S3 if a policy allows to list only a part of the
    /// bucket.
    DeniesMissing,
    /// Every write is refused as conflicting, with an error text of the store.
    InConflict,
    /// Lists name a directory after its last object has gone, as Azure does with a hierarchical namespace.
    KeepsDirectories,
}

/// With [`ServerBehaviour::DeniesMissing`], objects whose keys end like this exist but may not be read.
pub const UNREADABLE: &str = "unreadable";

/// Serves an empty bucket on loopback; returns its address. Ends with the process.
pub fn serve(behaviour: ServerBehaviour) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        let bucket = Bucket { behaviour, objects: BTreeMap::new(), parts: BTreeMap::new(), deleted: Vec::new() };
        let bucket = Arc::new(Mutex::new(bucket));
        for client in listener.incoming() {
            let (mut client, bucket) = (BufReader::new(client.unwrap()), bucket.clone());
            // Each connection carries one request.
            thread::spawn(move || {
                let Some(request) = Request::read(&mut client) else { return };
                if behaviour == ServerBehaviour::RepeatsRequests {
                    bucket.lock().unwrap().answer(&request);
                }
                let answer = bucket.lock().unwrap().answer(&request);
                answer.write(client.get_mut(), &request.method);
            });
        }
    });
    address
}

struct Request {
    method: String,
    key: String,
    query: BTreeMap<String, String>,
    headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

impl Request {
    fn read(client: &mut BufReader<TcpStream>) -> Option<Request> {
        let mut lines = Vec::new();
        loop {
            let mut line = String::new();
            client.read_line(&mut line).ok().filter(|length| *length > 0)?;
            match line.trim_end() {
                "" => break,
                line => lines.push(line.to_owned()),
            }
        }
        let mut words = lines[0].split(' ');
        let (method, target) = (words.next()?.to_owned(), words.next()?);
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let pairs = query.split('&').map(|field| field.split_once('=').unwrap_or((field, "")));
        let headers: BTreeMap<_, _> = lines[1..]
            .iter()
            .filter_map(|line| line.split_once(": "))
            .map(|(name, value)| (name.to_lowercase(), value.to_owned()))
            .collect();
        let mut body = vec![0; headers.get("content-length").map_or(0, |length| length.parse().unwrap())];
        client.read_exact(&mut body).ok()?;
        Some(Request {
            method,
            // The key is the path without its first part, the bucket's name.
            key: path.trim_start_matches('/').split_once('/').map_or("", |(_, key)| key).to_owned(),
            query: pairs.map(|(name, value)| (name.to_owned(), value.replace("%2F", "/"))).collect(),
            headers,
            body,
        })
    }

    fn wants_nothing_there(&self) -> bool {
        self.headers.get("if-none-match").is_some_and(|value| value == "*")
    }
}

struct Answer {
    status: &'static str,
    headers: String,
    body: Vec<u8>,
}

impl Answer {
    fn ok(body: impl Into<Vec<u8>>) -> Answer {
        Answer { status: "200 OK", headers: String::new(), body: body.into() }
    }

    fn error(status: &'static str, code: &str, message: &str) -> Answer {
        let body = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
        Answer { status, headers: String::new(), body: body.into() }
    }

    fn write(&self, client: &mut TcpStream, method: &str) {
        let Answer { status, headers, body } = self;
        let head = format!(
            "HTTP/1.1 {status}\r\nconnection: close\r\netag: \"x\"\r\ncontent-length: {}\r\n{headers}\r\n",
            body.len()
        );
        let body = if method == "HEAD" { &[][..] } else { body };
        // The client may have closed the connection.
        let _ = client.write_all(head.as_bytes()).and_then(|()| client.write_all(body));
    }
}

struct Bucket {
    behaviour: ServerBehaviour,
    objects: BTreeMap<String, Vec<u8>>,
    /// Parts of the only upload in progress, by part number.
    parts: BTreeMap<u32, Vec<u8>>,
    deleted: Vec<String>,
}

impl Bucket {
    fn answer(&mut self, request: &Request) -> Answer {
        let Request { method, key, query, body, .. } = request;
        let part = query.get("partNumber").map(|number| number.parse().unwrap());
        match method.as_str() {
            "GET" if query.contains_key("delimiter") => self.list_directories(&query["prefix"]),
            "GET" if key.is_empty() => self.list(query),
            "POST" if query.contains_key("delete") => self.delete(&String::from_utf8_lossy(body)),
            "GET" | "HEAD" => self.get(request),
            "PUT" if self.lacks_checksum(request) => Answer::error(
                "400 Bad Request",
                "InvalidRequest",
                "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock parameters",
            ),
            "PUT" if part.is_some() => {
                self.parts.insert(part.unwrap(), body.clone());
                Answer::ok("")
            }
            "PUT" => self.create(request, body.clone()),
            "POST" if query.contains_key("uploads") => {
                Answer::ok("<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>")
            }
            "POST" if self.parts.is_empty() => {
                Answer::error("404 Not Found", "NoSuchUpload", "It may have been completed.")
            }
            "POST" => {
                let joined = self.parts.values().flatten().copied().collect();
                let mut answer = self.create(request, joined);
                if answer.body.is_empty() {
                    self.parts.clear();
                    answer.body =
                        "<CompleteMultipartUploadResult><ETag>x</ETag></CompleteMultipartUploadResult>".into();
                }
                answer
            }
            _ => Answer::ok(""),
        }
    }

    fn lacks_checksum(&self, request: &Request) -> bool {
        let is_checksum = |name: &String| name == "content-md5" || name.starts_with("x-amz-checksum-");
        self.behaviour == ServerBehaviour::WantsChecksums && !request.headers.keys().any(is_checksum)
    }

    fn create(&mut self, request: &Request, bytes: Vec<u8>) -> Answer {
        if self.behaviour == ServerBehaviour::InConflict {
            return Answer::error("409 Conflict", "OperationAborted", "The bucket is being moved.");
        }
        if request.wants_nothing_there() && self.objects.contains_key(&request.key) {
            return Answer::error("412 Precondition Failed", "PreconditionFailed", "It is there.");
        }
        self.objects.insert(request.key.clone(), bytes);
        Answer::ok("")
    }

    fn get(&self, request: &Request) -> Answer {
        let found = self.objects.get(&request.key).filter(|_| !request.key.ends_with(UNREADABLE));
        let Some(object) = found else {
            return match self.behaviour {
                ServerBehaviour::DeniesMissing => Answer::error("403 Forbidden", "AccessDenied", "Access Denied"),
                _ => Answer::error("404 Not Found", "NoSuchKey", "It is not there."),
            };
        };
        let Some(range) = request.headers.get("range") else { return Answer::ok(object.clone()) };
        let (first, last) = range.strip_prefix("bytes=").unwrap().split_once('-').unwrap();
        let (first, last): (usize, usize) = (first.parse().unwrap(), last.parse().unwrap());
        let headers = format!("content-range: bytes {first}-{last}/{}\r\n", object.len());
        Answer { status: "206 Partial Content", headers, body: object[first..=last].to_vec() }
    }

    fn delete(&mut self, request: &str) -> Answer {
        let mut text = "<DeleteResult>".to_owned();
        for (key, _) in request.split("<Key>").skip(1).filter_map(|rest| rest.split_once("</Key>")) {
            self.objects.remove(key);
            self.deleted.push(key.to_owned());
            write!(text, "<Deleted><Key>{key}</Key></Deleted>").unwrap();
        }
        Answer::ok(text + "</DeleteResult>")
    }

    fn list_directories(&self, prefix: &str) -> Answer {
        let kept = self.deleted.iter().filter(|_| self.behaviour == ServerBehaviour::KeepsDirectories);
        let mut text = "<ListBucketResult>".to_owned();
        for (name, _) in self.objects.keys().chain(kept).filter_map(|key| key.strip_prefix(prefix)?.split_once('/')) {
            write!(text, "<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>").unwrap();
        }
        Answer::ok(text + "</ListBucketResult>")
    }

    fn list(&self, query: &BTreeMap<String, String>) -> Answer {
        let field = |name| query.get(name).map_or("", String::as_str);
        let (prefix, after) = (field("prefix"), field("start-after"));
        let mut text = "<ListBucketResult><IsTruncated>false</IsTruncated>".to_owned();
        for (key, object) in self.objects.iter().filter(|(key, _)| key.starts_with(prefix) && key.as_str() > after) {
            let (bytes, modified) = (object.len(), "2026-01-01T00:00:00.000Z");
            write!(
                text,
                "<Contents><Key>{key}</Key><Size>{bytes}</Size><LastModified>{modified}</LastModified></Contents>"
            )
            .unwrap();
        }
        Answer::ok(text + "</ListBucketResult>")
    }
}
