// A KMS v2 plugin for tests/blackbox/encryption/kms_plugin.rs. It is in this module to share its
// compiled packages.
//
// Usage: kms-plugin SOCKET KEY_ID...
//
// The first key encrypts, and all decrypt. Without keys, the plugin is unhealthy.
// THROTTLED_DECRYPTS says how many calls of Decrypt fail first, while the plugin reports health.
package main

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"log"
	"os"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"k8s.io/kms/pkg/service"
)

// The "cipher" is a one-time pad in this annotation, so a client that loses annotations fails.
const padAnnotation = "pad.kms.test"

var throttledDecrypts atomic.Int64

type keyIDs []string

func xor(data, pad []byte) []byte {
	result := make([]byte, len(data))
	return result[:subtle.XORBytes(result, data, pad)]
}

func (ids keyIDs) Status(context.Context) (*service.StatusResponse, error) {
	if len(ids) == 0 {
		return &service.StatusResponse{Version: "v2", Healthz: "the cloud is down"}, nil
	}
	return &service.StatusResponse{Version: "v2", Healthz: "ok", KeyID: ids[0]}, nil
}

func (ids keyIDs) Encrypt(_ context.Context, _ string, data []byte) (*service.EncryptResponse, error) {
	pad := make([]byte, len(data))
	rand.Read(pad)
	annotations := map[string][]byte{padAnnotation: pad}
	return &service.EncryptResponse{Ciphertext: xor(data, pad), KeyID: ids[0], Annotations: annotations}, nil
}

func (ids keyIDs) Decrypt(_ context.Context, _ string, request *service.DecryptRequest) ([]byte, error) {
	if throttledDecrypts.Add(-1) >= 0 {
		return nil, errors.New("rate exceeded")
	}
	if !slices.Contains(ids, request.KeyID) {
		return nil, errors.New("no such key")
	}
	return xor(request.Ciphertext, request.Annotations[padAnnotation]), nil
}

func main() {
	count, _ := strconv.ParseInt(os.Getenv("THROTTLED_DECRYPTS"), 10, 64)
	throttledDecrypts.Store(count)
	// A killed plugin leaves its socket behind.
	os.Remove(os.Args[1])
	log.Fatal(service.NewGRPCService(os.Args[1], time.Minute, keyIDs(os.Args[2:])).ListenAndServe())
}
