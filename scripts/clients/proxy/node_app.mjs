// Serves the HTTP operations of asgi_app.py, and Git repositories: node node_app.mjs PORT [CERTIFICATE KEY]
import { spawn } from "node:child_process";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { setTimeout as sleep } from "node:timers/promises";

const [port, certificate, key] = process.argv.slice(2);
const requests = new Map();

async function respond(request, response) {
  const query = new URLSearchParams(request.url.split("?")[1]);
  const number = (name, fallback = 0) => Number(query.get(name) ?? fallback);
  await sleep(1000 * number("delay"));
  const digest = createHash("sha256");
  for await (const chunk of request) digest.update(chunk);
  const count = (requests.get(request.url) ?? 0) + 1;
  requests.set(request.url, count);
  response.writeHead(number("status", 200), {
    "set-cookie": ["a=1", "b=2"],
    "x-trace-id": "own",
    location: "/v1/next",
    "content-type": query.has("parts") ? "text/event-stream" : "application/json",
  });
  for (let part = 0; part < number("parts"); part++) {
    if (part > 0) await sleep(1000 * number("gap"));
    await new Promise((written) => response.write("x".repeat(number("size", 1)), written));
  }
  if (query.has("cut")) return response.socket.end();
  const seen = { target: request.url, sha256: digest.digest("hex"), count, headers: Object.keys(request.headers) };
  response.end(query.has("parts") ? "" : JSON.stringify(seen));
}

// Runs `git http-backend` as a CGI program.
async function git(request, response) {
  const [path, query = ""] = request.url.slice("/git".length).split("?");
  const env = {
    PATH: process.env.PATH,
    GIT_PROJECT_ROOT: process.cwd(),
    GIT_HTTP_EXPORT_ALL: "1",
    REMOTE_USER: "test",
    PATH_INFO: path,
    QUERY_STRING: query,
    REQUEST_METHOD: request.method,
    CONTENT_TYPE: request.headers["content-type"] ?? "",
    HTTP_CONTENT_ENCODING: request.headers["content-encoding"] ?? "",
    HTTP_GIT_PROTOCOL: request.headers["git-protocol"] ?? "",
  };
  const backend = spawn("git", ["http-backend"], { env });
  const chunks = [];
  backend.stdout.on("data", (chunk) => chunks.push(chunk));
  request.pipe(backend.stdin).on("error", () => {});
  await once(backend, "close");
  const output = Buffer.concat(chunks);
  const end = output.indexOf("\r\n\r\n");
  const lines = output.subarray(0, end).toString().split("\r\n");
  const headers = Object.fromEntries(lines.map((line) => line.split(": ")));
  response.writeHead(parseInt(headers.Status ?? "200"), headers).end(output.subarray(end + 4));
}

const handle = (request, response) =>
  (request.url.startsWith("/git/") ? git : respond)(request, response).catch(() => response.destroy());
const tls = certificate && { cert: readFileSync(certificate), key: readFileSync(key) };
(tls ? https.createServer(tls, handle) : http.createServer(handle)).listen(Number(port), "127.0.0.1");
