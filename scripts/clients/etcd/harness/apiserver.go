package harness

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"quartet/testkit"
)

// NodeAddress is the address that kube-apiserver advertises, because it rejects loopback addresses.
// It is reserved for documentation (RFC 5737).
const NodeAddress = "192.0.2.10"

// APIServer is a kube-apiserver process and a client with administrator rights.
type APIServer struct {
	*testkit.Process
	url    string
	token  string
	client *http.Client
}

// StartAPIServer runs kube-apiserver on the given store, without any other Kubernetes component.
func StartAPIServer(directory string, endpoints []string, flags ...string) (*APIServer, error) {
	keyPath := filepath.Join(directory, "service-account.key")
	if err := writeSigningKey(keyPath); err != nil {
		return nil, err
	}
	host := testkit.NewHost()
	arguments := append([]string{
		"kube-apiserver",
		"--etcd-servers=" + strings.Join(endpoints, ","),
		"--advertise-address=" + NodeAddress,
		"--bind-address=" + host,
		"--secure-port=26443",
		"--cert-dir=" + directory,
		"--service-account-issuer=https://kubernetes.default.svc",
		"--service-account-key-file=" + keyPath,
		"--service-account-signing-key-file=" + keyPath,
		"--service-cluster-ip-range=10.96.0.0/24",
	}, flags...)
	return StartAPIServerCommand(directory, host+":26443", filepath.Join(directory, "apiserver.crt"), arguments)
}

// StartAPIServerCommand runs a kube-apiserver command line with an added administrator token, and
// waits until the server is ready. The certificate in caPath must sign the server's certificate.
func StartAPIServerCommand(directory, address, caPath string, arguments []string) (*APIServer, error) {
	server := &APIServer{url: "https://" + address, token: rand.Text()}
	tokenPath := filepath.Join(directory, "tokens.csv")
	if err := os.WriteFile(tokenPath, []byte(server.token+",admin,admin,system:masters\n"), 0o600); err != nil {
		return nil, err
	}
	var err error
	server.Process, err = testkit.Start(filepath.Join(directory, "kube-apiserver.log"),
		append(arguments, "--token-auth-file="+tokenPath)...)
	if err != nil {
		return nil, err
	}
	if err := server.Await(func() error { return server.checkReady(caPath) }); err != nil {
		server.Kill()
		return nil, err
	}
	return server, nil
}

func (s *APIServer) checkReady(caPath string) error {
	// kube-apiserver writes a self-signed certificate while it starts.
	authority, err := os.ReadFile(caPath)
	if err != nil {
		return err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(authority) {
		return fmt.Errorf("%s contains no certificate", caPath)
	}
	if s.client != nil {
		s.client.CloseIdleConnections()
	}
	s.client = &http.Client{Transport: &http.Transport{
		TLSClientConfig:   &tls.Config{RootCAs: roots, ServerName: "kubernetes"},
		ForceAttemptHTTP2: true,
	}}
	ctx, cancel := context.WithTimeout(context.Background(), testkit.Timeout/4)
	defer cancel()
	if _, err := s.Text(ctx, "/readyz"); err != nil {
		return err
	}
	// A controller creates this namespace, possibly after the server reports readiness.
	_, err = s.Text(ctx, "/api/v1/namespaces/default")
	return err
}

func writeSigningKey(path string) error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	der, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		return err
	}
	return os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: der}), 0o600)
}
