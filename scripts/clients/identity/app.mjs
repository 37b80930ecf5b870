// The protected application, with Node's default limit of 16 KiB for headers. It responds with a description of each
// request, and with the status in the query. A WebSocket echoes each message after the user's address.
import http from "node:http";
import { WebSocketServer } from "ws";

const server = http.createServer(async (request, response) => {
  let size = 0;
  for await (const chunk of request) size += chunk.length;
  const status = new URLSearchParams(request.url.split("?")[1]).get("status") ?? 200;
  response.writeHead(Number(status), { "content-type": "application/json", "set-cookie": "cart=1; Path=/" });
  response.end(JSON.stringify({ target: request.url, size, headers: request.headersDistinct }));
});
new WebSocketServer({ server }).on("connection", (socket, request) => {
  socket.on("message", (message) => socket.send(`${request.headers["x-auth-request-email"]}: ${message}`));
});
server.listen(9001, "127.0.0.1");
