package checks

import (
	"flag"
	"testing"

	. "quartet/testkit/expect"
)

var nodeScript = flag.String("node-script", "", "path of etcd3.mjs, next to a node_modules directory with etcd3")

func TestNodeEtcd3(t *testing.T) {
	Contains(t, RunProgram(t, "node", *nodeScript, startServer(t)), "all checks passed")
}
