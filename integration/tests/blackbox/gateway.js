// Uses the JSON gateway over TLS in three ways, and prints the result of each.
// The arguments are the URL and the folder with the certificates.

const { once } = require("node:events");
const fs = require("node:fs");
const http2 = require("node:http2");
const https = require("node:https");
const { text } = require("node:stream/consumers");

const [url, folder] = process.argv.slice(2);
const file = (name) => fs.readFileSync(`${folder}/${name}.pem`);
const tls = { ca: file("ca"), cert: file("client"), key: file("client-key") };
const path = "/v3/lease/keepalive";
const body = '{"ID":7}';

async function overHttp1() {
  const request = https.request(url + path, { ...tls, method: "POST" }).end(body);
  return text((await once(request, "response"))[0]);
}

function overHttp2() {
  return text(http2.connect(url, tls).request({ ":method": "POST", ":path": path }).end(body));
}

function overWebsocket() {
  const headers = {
    Connection: "Upgrade",
    Upgrade: "websocket",
    "Sec-WebSocket-Version": 13,
    "Sec-WebSocket-Key": Buffer.alloc(16).toString("base64"),
  };
  return new Promise((resolve) => {
    const request = https.get(url + path, { ...tls, headers });
    request.on("response", (refusal) => resolve(text(refusal)));
    request.on("upgrade", (_, socket) => {
      socket.write(Buffer.from([0x81, 0x80 | body.length, 0, 0, 0, 0, ...Buffer.from(body)]));
      socket.on("data", (frame) => resolve(frame.subarray(frame.indexOf('{"')).toString()));
    });
  });
}

Promise.all([overHttp1(), overHttp2(), overWebsocket()]).then((answers) => {
  console.log(answers.join("\n"));
  process.exit(0);
});
setTimeout(() => process.exit(1), 60_000);
