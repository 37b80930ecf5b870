// A member of a Kafka group with the consumer protocol (KIP-848), which KafkaJS lacks. It only sends heartbeats.
import { once } from "node:events";
import { connect } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import Encoder from "kafkajs/src/protocol/encoder.js";
import { cluster, node } from "./browser.mjs";

const SASL_HANDSHAKE = { key: 17, version: 1 };
const SASL_AUTHENTICATE = { key: 36, version: 0 };
const CONSUMER_GROUP_HEARTBEAT = { key: 68, version: 0 };
const JOIN_EPOCH = 0;
const REBALANCE_TIMEOUT_MS = 120_000;
const NO_TAGGED_FIELDS = 0;
// The compact encodings of an empty array and of null.
const OWNS_NO_PARTITIONS = 1;
const OWNS_SAME_PARTITIONS = 0;
// The positions in a heartbeat's response. The error message is null and has one byte unless there is an error.
const ERROR_CODE_AT = 13;
const MEMBER_ID_AT = 16;

// Returns the response, including its length and its header.
async function call(socket, clientId, { key, version }, body) {
  const correlationId = 1;
  const request = new Encoder().writeInt16(key).writeInt16(version).writeInt32(correlationId).writeString(clientId).writeEncoder(body);
  socket.write(new Encoder().writeBytes(request.buffer).buffer);
  let response = Buffer.alloc(0);
  for await (const chunk of socket.iterator({ destroyOnReturn: false })) {
    response = Buffer.concat([response, chunk]);
    if (response.length >= 4 && response.length >= 4 + response.readInt32BE(0)) return response;
  }
  throw new Error("the broker has closed the connection");
}

function heartbeat({ group, memberId, topic }, epoch) {
  const instanceId = null;
  const rack = null;
  const assignor = null;
  return new Encoder()
    .writeUVarInt(NO_TAGGED_FIELDS)
    .writeUVarIntString(group)
    .writeUVarIntString(memberId)
    .writeInt32(epoch)
    .writeUVarIntString(instanceId)
    .writeUVarIntString(rack)
    .writeInt32(REBALANCE_TIMEOUT_MS)
    .writeUVarIntArray([new Encoder().writeUVarIntString(topic)])
    .writeUVarIntString(assignor)
    .writeUVarInt(epoch === JOIN_EPOCH ? OWNS_NO_PARTITIONS : OWNS_SAME_PARTITIONS)
    .writeUVarInt(NO_TAGGED_FIELDS);
}

// Joins the group through one broker, and returns at the first error code.
async function sendHeartbeats(socket, member) {
  await once(socket, "connect");
  await call(socket, member.clientId, SASL_HANDSHAKE, new Encoder().writeString("PLAIN"));
  await call(socket, member.clientId, SASL_AUTHENTICATE, new Encoder().writeBytes(`\0app\0${cluster.tokens.app}`));
  for (let epoch = JOIN_EPOCH; ; await sleep(1000)) {
    const response = await call(socket, member.clientId, CONSUMER_GROUP_HEARTBEAT, heartbeat(member, epoch));
    if (response.readInt16BE(ERROR_CODE_AT) !== 0) return;
    // A short compact string has one byte with its length plus 1, or with 0 if it is null.
    const memberIdBytes = Math.max(response[MEMBER_ID_AT], 1);
    epoch = response.readInt32BE(MEMBER_ID_AT + memberIdBytes);
  }
}

// Stays in the group until the process exits. It finds the coordinator by trying each broker in turn.
export async function stayInGroup(member) {
  for (let attempt = 0; ; attempt++) {
    const [host, port] = node(`broker-${1 + (attempt % 3)}`).addresses["kafka.listen"].split(":");
    // The last steps kill brokers.
    const socket = connect(Number(port), host).on("error", () => {});
    await sendHeartbeats(socket, member).catch((error) => console.log(`note  the group's member reconnects: ${error.message}`));
    socket.destroy();
    await sleep(100 * Math.min(attempt, 10));
  }
}
