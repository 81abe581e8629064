"""An S3 server for tests. Amazon's library botocore computes the signature that a request must have.

Arguments: a folder with one subfolder for each bucket, a certificate and its key. A line on
standard input, `<fault> <pattern>`, applies a fault to the next request that matches the pattern:

  fail   does not execute the request, and reports an error with the status 200
  lose   executes the request, and reports a temporary error
  hold   delays the request until the line `release` arrives
"""

import hashlib
import os
import re
import ssl
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, quote, unquote, urlsplit
from xml.etree import ElementTree
from xml.sax.saxutils import escape

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

ROOT = Path(sys.argv[1])
SIGNER = S3SigV4Auth(Credentials("id", "secret"), "s3", "test-1")
NAMES_PER_PAGE = 3
uploads = {}
faults = {}
released = threading.Event()


def say(line):
    os.write(1, f"{line}\n".encode())


def element(tag, content):
    return f"<{tag}>{content}</{tag}>"


def error(status, code):
    return status, element("Error", element("Code", code))


def digest(data):
    return hashlib.sha256(data).hexdigest()


def listing(bucket, query):
    prefix, after = query["prefix"], query.get("continuation-token", "")
    keys = sorted(prefix + file.name for file in (bucket / prefix).glob("*"))
    keys = [escape(key) for key in keys if key > after]
    page = "".join(element("Contents", element("Key", key)) for key in keys[:NAMES_PER_PAGE])
    if len(keys) > NAMES_PER_PAGE:
        page += element("IsTruncated", "true")
        page += element("NextContinuationToken", keys[NAMES_PER_PAGE - 1])
    return 200, element("ListBucketResult", page)


def store(file, data):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(data)


def multipart(method, file, query, body):
    if "uploads" in query:
        uploads[file.name] = {}
        # Some servers omit `Result` here.
        return 200, element("InitiateMultipartUpload", element("UploadId", file.name))
    if method == "PUT":
        uploads[query["uploadId"]][query["partNumber"], f'"{digest(body)}"'] = body
        return 200, ""
    received = uploads.pop(query["uploadId"])
    if method == "DELETE":
        say("aborted")
        return 204, ""
    listed = ElementTree.fromstring(body)
    pieces = [received[part.findtext("PartNumber"), part.findtext("ETag")] for part in listed]
    if any(len(piece) < 5 << 20 for piece in pieces[:-1]):
        return error(400, "EntityTooSmall")
    store(file, b"".join(pieces))
    return 200, element("CompleteMultipartUploadResult", "")


class Requests(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def is_signed(self, path, query, body):
        pattern = r"AWS4-HMAC-SHA256 Credential=(.*), ?SignedHeaders=(.*), ?Signature=(.*)"
        scope, names, signature = re.fullmatch(pattern, self.headers["authorization"]).groups()
        headers = {name: self.headers[name] for name in names.split(";")}
        headers |= {"x-amz-content-sha256": digest(body), "x-amz-security-token": "token"}
        url = f"https://{self.headers['host']}{quote(path)}"
        request = AWSRequest(self.command, url, headers, params=query)
        request.context["timestamp"] = headers["x-amz-date"]
        text = SIGNER.string_to_sign(request, SIGNER.canonical_request(request))
        return (scope, signature) == (SIGNER.scope(request), SIGNER.signature(text, request))

    def execute(self, body):
        url = urlsplit(self.path)
        path, query = unquote(url.path), dict(parse_qsl(url.query, keep_blank_values=True))
        file = ROOT / path.lstrip("/")
        if not self.is_signed(path, query, body):
            return error(403, "SignatureDoesNotMatch")
        if not (ROOT / path.split("/")[1]).is_dir():
            return error(404, "NoSuchBucket")
        if "list-type" in query:
            return listing(file, query)
        if query:
            return multipart(self.command, file, query, body)
        if self.command == "PUT":
            if self.headers["if-none-match"] == "*" and file.exists():
                return error(412, "PreconditionFailed")
            store(file, body)
            return 200, ""
        if self.command == "DELETE":
            file.unlink(missing_ok=True)
            return 204, ""
        if not file.exists():
            return error(404, "NoSuchKey")
        if "range" in self.headers:
            first, last = map(int, re.findall(r"\d+", self.headers["range"]))
            return 206, file.read_bytes()[first : last + 1]
        return 200, file.read_bytes()

    def answer(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        matching = [pattern for pattern in list(faults) if re.search(pattern, self.requestline)]
        fault = faults.pop(matching[0]) if matching else None
        if fault == "hold":
            say("holding")
            released.wait()
        status, content = error(200, "InternalError") if fault == "fail" else self.execute(body)
        if fault == "lose":
            status, content = error(503, "SlowDown")
        content = content.encode() if isinstance(content, str) else content
        self.send_response_only(status)
        self.send_header("ETag", f'"{digest(body)}"')
        self.send_header("Content-Length", len(content))
        self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_PUT = do_POST = do_DELETE = answer


ThreadingHTTPServer.request_queue_size = 64
server = ThreadingHTTPServer(("127.0.0.1", 0), Requests)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(*sys.argv[2:])
server.socket = context.wrap_socket(server.socket, server_side=True)
threading.Thread(target=server.serve_forever, daemon=True).start()
say(f"https://127.0.0.1:{server.server_port}")
for order in sys.stdin:
    match order.strip().split(" ", 1):
        case ["release"]:
            released.set()
        case [name, requests]:
            faults[requests] = name
    say(f"accepted {order.strip()}")
