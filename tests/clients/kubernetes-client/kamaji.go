package main

import (
	"context"
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"math/big"
	"os"
	"path/filepath"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// checkKamaji does what Kamaji does with a DataStore (docs/operations/control-planes.md, "Kamaji"):
// for each control plane, it adds a user with a prefix of its own, and issues a certificate with
// the tenant's CA. If the DataStore is exclusive, the user becomes an administrator, so that it may
// compact.
func (t *tenant) checkKamaji(ctx context.Context) {
	const user, prefix = "default_plane", "/default_plane/"
	_, err := t.store.UserAddWithOptions(ctx, user, "", &clientv3.UserAddOptions{NoPassword: true})
	must(err, "%s: add a user", t.name)
	_, err = t.store.RoleAdd(ctx, user)
	must(err, "%s: add a role", t.name)
	end := clientv3.GetPrefixRangeEnd(prefix)
	readWrite := clientv3.PermissionType(clientv3.PermReadWrite)
	_, err = t.store.RoleGrantPermission(ctx, user, prefix, end, readWrite)
	must(err, "%s: grant a permission", t.name)
	_, err = t.store.UserGrantRole(ctx, user, user)
	must(err, "%s: grant a role", t.name)

	plane, err := clientv3.New(clientv3.Config{
		Endpoints: t.store.Endpoints(),
		TLS:       kamajiCertificate(t.dir, user),
		Context:   ctx,
	})
	must(err, "%s: client of a control plane", t.name)
	defer plane.Close()
	written, err := plane.Put(ctx, prefix+"greeting", "hello")
	must(err, "%s: write below the control plane's prefix", t.name)
	if _, err = plane.Get(ctx, registry); !errors.Is(err, rpctypes.ErrPermissionDenied) {
		fail("%s: read outside of the prefix: expected a refusal, not %v", t.name, err)
	}
	_, err = t.store.UserGrantRole(ctx, user, "root")
	must(err, "%s: grant the role root", t.name)
	_, err = plane.Compact(ctx, written.Header.Revision)
	must(err, "%s: compact", t.name)
}

// kamajiCertificate issues a client certificate with the names, usages and key type of Kamaji's.
// Kamaji has one file of CAs: it signs with the first one, and verifies the server with all.
func kamajiCertificate(dir, user string) *tls.Config {
	read := func(name string) []byte {
		text, err := os.ReadFile(filepath.Join(dir, name))
		must(err, "read %s", name)
		return text
	}
	authorities := append(read("client-ca.crt"), read("server-ca.crt")...)
	block, _ := pem.Decode(authorities)
	authority, err := x509.ParseCertificate(block.Bytes)
	must(err, "parse the CA")
	block, _ = pem.Decode(read("client-ca.key"))
	signer, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	must(err, "parse the CA's key")

	key, err := rsa.GenerateKey(rand.Reader, 2048)
	must(err, "create a key")
	usages := []x509.ExtKeyUsage{
		x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageCodeSigning,
	}
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()),
		Subject:      pkix.Name{CommonName: user, Organization: []string{"system:masters"}},
		NotBefore:    time.Now(),
		// This is later than the end of the CA, which was created before.
		NotAfter:     time.Now().AddDate(10, 0, 0),
		SubjectKeyId: []byte{1, 2, 3, 4, 6},
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  usages,
	}, authority, key.Public(), signer.(crypto.Signer))
	must(err, "issue a certificate")
	servers := x509.NewCertPool()
	servers.AppendCertsFromPEM(authorities)
	certificate := tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
	return &tls.Config{RootCAs: servers, Certificates: []tls.Certificate{certificate}}
}
