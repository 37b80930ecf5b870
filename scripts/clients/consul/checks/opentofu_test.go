package checks

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	. "quartet/testkit/expect"
)

// OpenTofu splits a state into several keys if the error for the whole state has Consul's text.
func TestOpenTofuSavesLargeState(t *testing.T) {
	member := startServer(t)
	content := strings.Repeat("x", 3<<20)
	directory := filepath.Dir(writeFile(t, "main.tf", fmt.Sprintf(`
terraform {
  backend "consul" {
    address = %q
    path    = "state"
  }
}
output "content" { value = file(%q) }
`, member.HTTPAddress(), writeFile(t, "content", content))))
	tofu := func(arguments ...string) string {
		return RunProgram(t, append([]string{"tofu", "-chdir=" + directory}, arguments...)...)
	}
	tofu("init")
	tofu("apply", "-auto-approve")
	Equal(t, "the state has the output", strings.Contains(tofu("output", "-raw", "content"), content), true)
}
