package checks

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"quartet/testkit"
	. "quartet/testkit/expect"
)

// A clientCheck uses an empty, single-member store through the given endpoint.
type clientCheck struct {
	name string
	run  func(t *testing.T, endpoint string)
}

// proxiedChecks also pass through the gateway.
var proxiedChecks = []clientCheck{
	{"keys and transactions", checkKeysAndTransactions},
	{"namespace", checkNamespace},
	{"error values", checkErrorValues},
	{"large responses and fragments", checkLargeResponses},
	{"watches share a stream", checkWatchesShareStream},
	{"progress follows events", checkProgressFollowsEvents},
	{"lease keepalive", checkKeepAlive},
	{"mutex", checkMutex},
}

var directChecks = []clientCheck{
	{"compacted watch", checkCompactedWatch},
	{"half-closed watch", checkHalfClosedWatch},
	{"lease expiry", checkLeaseExpiry},
	{"session outlives its TTL", checkSessionOutlivesTTL},
	{"election", checkElection},
	{"STM", checkSTM},
	{"lock service", checkLockService},
	{"election service", checkElectionService},
	{"health and unknown methods", checkHealthAndUnknownMethods},
	{"token renewal", checkTokenRenewal},
	{"2000 streams", checkManyStreams},
	{"mass cancellation", checkMassCancellation},
}

func TestClientv3SingleMember(t *testing.T) {
	for _, check := range slices.Concat(proxiedChecks, directChecks) {
		t.Run(check.name, func(t *testing.T) { check.run(t, startServer(t)) })
	}
}

func TestGatewayProxiesGRPC(t *testing.T) {
	for _, check := range proxiedChecks {
		t.Run(check.name, func(t *testing.T) { check.run(t, startGateway(t, startServer(t))) })
	}
}

// startGateway starts a gateway that routes etcd's services to upstream, and returns its URL.
func startGateway(t *testing.T, upstream string) string {
	directory := t.TempDir()
	var routes strings.Builder
	for _, service := range []string{"KV", "Watch", "Lease"} {
		fmt.Fprintf(&routes, "[routes.%s]\nmatch = { path_prefix = %q }\nendpoints = [%q]\nprotocol = \"http2\"\n",
			strings.ToLower(service), "/etcdserverpb."+service, upstream)
	}
	routesPath := filepath.Join(directory, "routes.toml")
	Check(t, os.WriteFile(routesPath, []byte(routes.String()), 0o600))
	node := testkit.Node{Service: "gateway", Settings: map[string]any{"routes_file": routesPath}}
	gateway, url, err := testkit.StartNode(directory, node)
	Check(t, err)
	KillAtEnd(t, gateway)
	Check(t, gateway.Await(func() error { return testkit.Probe(url + "/readyz") }))
	return url
}
