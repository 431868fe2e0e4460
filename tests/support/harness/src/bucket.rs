//! The bucket `backups` with the XML API that S3 and Google Cloud Storage share. It combines the
//! restrictions of several stores: equal parts (R2), checksums (Object Lock), and no bulk delete.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

/// The contents and the behaviour of a simulated object store.
#[derive(Default)]
pub struct Bucket {
    /// The objects by name.
    pub objects: BTreeMap<String, Vec<u8>>,
    /// Unfinished multipart uploads: their parts by object name and part number.
    uploads: BTreeMap<String, BTreeMap<u32, Vec<u8>>>,
    /// Whether it refuses uploads without a checksum.
    pub needs_checksums: bool,
    /// Whether it refuses all changes.
    pub is_read_only: bool,
    /// The number of further downloads that fail with a transient error.
    pub failing_downloads: usize,
    /// The number of objects that were deleted.
    pub deletions: usize,
    /// The most parts that a completed upload had.
    pub max_parts: usize,
}

struct Request {
    method: String,
    name: String,
    /// The headers, and the parameters of the query.
    fields: BTreeMap<String, String>,
    body: Vec<u8>,
}

/// The status, further header lines, and the body.
type Response = (u16, String, Vec<u8>);

fn xml(status: u16, elements: &str) -> Response {
    (
        status,
        String::new(),
        format!("<Result>{elements}</Result>").into(),
    )
}

fn refusal(status: u16, code: &str) -> Response {
    xml(status, &format!("<Code>{code}</Code>"))
}

fn serve(stream: TcpStream, bucket: Arc<Mutex<Bucket>>) -> Option<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let request = read_request(&mut stream)?;
        let is_head = request.method == "HEAD";
        let (status, headers, body) = bucket.lock().unwrap().respond(request);
        let head = format!(
            "HTTP/1.1 {status} X\r\n{headers}etag: \"1\"\r\ncontent-length: {}\r\n\
             last-modified: Thu, 01 Jan 2026 00:00:00 GMT\r\n\r\n",
            body.len()
        );
        let response = [head.as_bytes(), if is_head { &[] } else { &body }].concat();
        stream.get_mut().write_all(&response).ok()?;
    }
}

fn read_request(stream: &mut BufReader<TcpStream>) -> Option<Request> {
    let mut lines = stream.by_ref().lines().map_while(Result::ok);
    let first = lines.next()?.replace("%2F", "/").replace("%2D", "-");
    let (method, target) = first.strip_suffix(" HTTP/1.1")?.split_once(" /backups")?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let field = |text: &str, separator| {
        let (name, value) = text.split_once(separator).unwrap_or((text, ""));
        (name.to_ascii_lowercase(), value.trim().to_owned())
    };
    let headers = lines.take_while(|line| !line.is_empty());
    let mut fields: BTreeMap<_, _> = headers.map(|line| field(&line, ':')).collect();
    fields.extend(query.split('&').map(|pair| field(pair, '=')));
    let mut body = vec![
        0;
        fields
            .get("content-length")
            .map_or(0, |text| text.parse().unwrap())
    ];
    stream.read_exact(&mut body).ok()?;
    Some(Request {
        method: method.to_owned(),
        name: path.trim_start_matches('/').to_owned(),
        fields,
        body,
    })
}

impl Bucket {
    /// Starts its server. Returns the endpoint and the bucket.
    pub fn start() -> (String, Arc<Mutex<Bucket>>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let bucket = Arc::default();
        let weak = Arc::downgrade(&bucket);
        thread::spawn(move || {
            while let (Ok((stream, _)), Some(bucket)) = (listener.accept(), weak.upgrade()) {
                thread::spawn(move || serve(stream, bucket));
            }
        });
        (endpoint, bucket)
    }

    fn respond(&mut self, request: Request) -> Response {
        let Request {
            method,
            name,
            fields,
            body,
        } = request;
        let has = |field: &str| fields.contains_key(field);
        let must_be_new = has("if-none-match") || has("x-goog-if-generation-match");
        match method.as_str() {
            "GET" if name.is_empty() => {
                return self.list(&fields["prefix"], fields.get("start-after"));
            }
            "GET" if self.failing_downloads > 0 => {
                self.failing_downloads -= 1;
                return refusal(503, "SlowDown");
            }
            "GET" | "HEAD" => return self.get(&name, fields.get("range")),
            _ if self.is_read_only => return refusal(403, "AccessDenied"),
            "PUT" if self.needs_checksums && !has("x-amz-checksum-sha256") => {
                return refusal(400, "InvalidRequest");
            }
            "PUT" if has("partnumber") => {
                let parts = self.uploads.entry(name).or_default();
                parts.insert(fields["partnumber"].parse().unwrap(), body);
            }
            "PUT" if must_be_new && self.objects.contains_key(&name) => {
                return refusal(412, "PreconditionFailed");
            }
            "PUT" => drop(self.objects.insert(name, body)),
            "POST" if has("uploads") => return xml(200, "<UploadId>1</UploadId>"),
            "POST" if has("uploadid") => return self.complete(name),
            "DELETE" => self.deletions += usize::from(self.objects.remove(&name).is_some()),
            _ => return refusal(501, "NotImplemented"),
        }
        xml(200, "")
    }

    /// Completes a multipart upload. All parts but the last must have one size, at least 5 MiB.
    fn complete(&mut self, name: String) -> Response {
        let Some(parts) = self.uploads.remove(&name) else {
            return refusal(404, "NoSuchUpload");
        };
        let parts = Vec::from_iter(parts.into_values());
        let (size, (last, others)) = (parts[0].len(), parts.split_last().unwrap());
        if size < 5 << 20 || last.len() > size || others.iter().any(|part| part.len() != size) {
            return refusal(400, "InvalidPart");
        }
        self.max_parts = self.max_parts.max(parts.len());
        self.objects.insert(name, parts.concat());
        xml(200, "<ETag>1</ETag>")
    }

    fn get(&self, name: &str, range: Option<&String>) -> Response {
        let Some(object) = self.objects.get(name) else {
            return refusal(404, "NoSuchKey");
        };
        let Some((first, last)) = range.and_then(|it| it.strip_prefix("bytes=")?.split_once('-'))
        else {
            return (200, String::new(), object.clone());
        };
        let [first, last]: [usize; 2] = [first, last].map(|text| text.parse().unwrap());
        if first >= object.len() {
            return refusal(416, "InvalidRange");
        }
        let last = last.min(object.len() - 1);
        let header = format!("content-range: bytes {first}-{last}/{}\r\n", object.len());
        (206, header, object[first..=last].to_vec())
    }

    fn list(&self, prefix: &str, after: Option<&String>) -> Response {
        let objects = self
            .objects
            .range(prefix.to_owned()..)
            .take_while(|(name, _)| name.starts_with(prefix))
            .filter(|(name, _)| Some(*name) > after);
        let entries = objects.filter_map(|(name, object)| {
            Some(match name.strip_prefix(prefix)?.split_once('/') {
                Some((directory, _)) => {
                    format!(
                        "<CommonPrefixes><Prefix>{prefix}{directory}/</Prefix></CommonPrefixes>"
                    )
                }
                None => format!(
                    "<Contents><Key>{name}</Key><Size>{}</Size>\
                     <LastModified>2026-01-01T00:00:00Z</LastModified></Contents>",
                    object.len()
                ),
            })
        });
        xml(200, &String::from_iter(BTreeSet::from_iter(entries)))
    }
}
