package checks

import (
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"

	"quartet/consulclients/harness"
	. "quartet/testkit/expect"
)

func TestGoTokens(t *testing.T) {
	t.Parallel()
	cluster := startCluster(t, harness.Options{Authenticated: true})
	member, tokens := cluster.Members[0], cluster.Tokens
	admin, reader, writer := member.Client(tokens.Admin), member.Client(tokens.Reader), member.Client(tokens.Writer)
	write := func(client *api.Client, key string) error {
		return ErrorOf(client.KV().Put(&api.KVPair{Key: key, Value: []byte("overwritten")}, nil))
	}
	own := harness.WriterPrefix + "color"
	put(t, admin, "private", "secret")
	put(t, writer, own, "blue")
	Equal(t, "value for the writer", string(get(t, writer, own).Value), "blue")
	Equal(t, "keys for the reader", keys(t, reader, ""), own+" private")

	hasStatus(t, write(member.Client(""), own), 403, "Permission denied")
	hasStatus(t, write(member.Client("99999999-9999-9999-9999-999999999999"), own), 403, "ACL not found")
	hasStatus(t, write(reader, own), 403, "Permission denied")
	hasStatus(t, write(writer, "private"), 403, "Permission denied")
	hasStatus(t, failure(writer.KV().Get("private", nil)), 403)
	hasStatus(t, ErrorOf(writer.KV().DeleteTree("", nil)), 403, "Permission denied")
	// Consul rejects the transaction with 409 and filters the list. Rejecting either with 403 is as safe.
	committed, _, _ := transact(writer,
		&api.KVTxnOp{Verb: api.KVDelete, Key: own}, &api.KVTxnOp{Verb: api.KVDelete, Key: "private"})
	Equal(t, "transaction beyond the prefix", committed, false)
	listed, _, _ := writer.KV().Keys("", "", nil)
	Equal(t, "the list reveals a key beyond the prefix", slices.Contains(listed, "private"), false)
	Equal(t, "values", string(get(t, admin, own).Value)+" "+string(get(t, admin, "private").Value), "blue secret")

	hasStatus(t, reader.Agent().ServiceRegister(instance("web", "rejected", 80)), 403, "Permission denied")
	register(t, admin, instance("web", "web-1", 80))
	Equal(t, "instances for the reader", passing(t, reader, "web"), "web-1")

	url := "http://" + member.HTTPAddress() + "/v1/kv/private?raw"
	Equal(t, "bearer token", succeed(t, "GET", url, "", "Authorization", "Bearer "+tokens.Reader), "secret")
	Equal(t, "token in the query", succeed(t, "GET", url+"&token="+tokens.Reader, ""), "secret")
	Equal(t, "the log reveals the token", strings.Contains(member.Process().Output(), tokens.Reader), false)
}

func TestGoTokenIsIgnoredWithoutAuthentication(t *testing.T) {
	client := startServer(t).Client("left over from another cluster")
	put(t, client, "color", "blue")
	Equal(t, "keys", keys(t, client, ""), "color")
	hasStatus(t, failure(client.ACL().TokenReadSelf(nil)), 401, "ACL support disabled")
}
