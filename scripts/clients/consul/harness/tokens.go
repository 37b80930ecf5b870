package harness

import (
	"fmt"
	"strings"

	"github.com/hashicorp/consul/api"

	"quartet/testkit"
)

// WriterPrefix is the prefix of the keys that Tokens.Writer may use.
const WriterPrefix = "app/"

const consulAdminToken = "00000000-1111-2222-3333-444444444444"

// Tokens are the credentials of an authenticated cluster. They are empty for other clusters.
type Tokens struct {
	// Admin may do everything.
	Admin string
	// Reader may read all keys and services.
	Reader string
	// Writer may read and write the keys under WriterPrefix.
	Writer string
}

func (c *Cluster) createCoordinatorTokens(path string) error {
	for token, arguments := range map[*string]string{
		&c.Tokens.Admin:  "admin --role admin",
		&c.Tokens.Reader: "reader --role read",
		&c.Tokens.Writer: "writer --role read,write --prefix " + WriterPrefix,
	} {
		command := append([]string{"quartet", "token", "new", "--file", path}, strings.Fields(arguments)...)
		output, err := testkit.Command(command...).Output()
		if err != nil {
			return fmt.Errorf("quartet token new %s: %w", arguments, err)
		}
		*token = strings.TrimSpace(string(output))
	}
	return nil
}

func (c *Cluster) createConsulTokens() error {
	acl := c.Members[0].Client(c.Tokens.Admin).ACL()
	for _, holder := range []struct {
		token       *string
		name, rules string
	}{
		{&c.Tokens.Reader, "reader",
			`key_prefix "" { policy = "read" } service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }`},
		{&c.Tokens.Writer, "writer", fmt.Sprintf(`key_prefix %q { policy = "write" }`, WriterPrefix)},
	} {
		// The server leaves its legacy ACL mode some time after its election.
		err := testkit.Eventually(func() error {
			_, _, err := acl.PolicyCreate(&api.ACLPolicy{Name: holder.name, Rules: holder.rules}, nil)
			return err
		})
		if err != nil {
			return err
		}
		token, _, err := acl.TokenCreate(&api.ACLToken{Policies: []*api.ACLLink{{Name: holder.name}}}, nil)
		if err != nil {
			return err
		}
		*holder.token = token.SecretID
	}
	return nil
}
