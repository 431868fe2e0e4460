package main

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strings"
	"time"
)

// The API server's certificate lacks the address of its pod.
var web = http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}

// object is a ConfigMap, a list of them, or an error.
type object struct {
	Metadata struct {
		Name            string
		ResourceVersion int64 `json:",string"`
	}
	Items   []object
	Message string
}

func open(ctx context.Context, method, query, body string) (io.ReadCloser, error) {
	url := *api + "/api/v1/namespaces/default/configmaps" + query
	request := must(http.NewRequestWithContext(ctx, method, url, strings.NewReader(body)))
	request.Header.Set("Authorization", "Bearer "+os.Getenv("API_TOKEN"))
	response, err := web.Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode >= 300 {
		response.Body.Close()
		return nil, fmt.Errorf("%s %s: %s", method, url, response.Status)
	}
	return response.Body, nil
}

func call(ctx context.Context, method, body string) (answer object, err error) {
	stream, err := open(ctx, method, "", body)
	if err == nil {
		defer stream.Close()
		err = json.NewDecoder(stream).Decode(&answer)
	}
	return answer, err
}

func creator(objects *history) func(context.Context) error {
	return func(ctx context.Context) error {
		return objects.write(func(name string) (int64, error) {
			created, err := call(ctx, "POST", fmt.Sprintf(`{"metadata": {"name": %q}}`, name))
			return created.Metadata.ResourceVersion, err
		})
	}
}

// watchObjects resumes after its last event, as an informer does, but it never lists again.
func watchObjects(objects *history) {
	version := must(call(forever, "GET", "")).Metadata.ResourceVersion
	go func() {
		for ; ; time.Sleep(interval) {
			stream, err := open(forever, "GET", fmt.Sprint("?watch=1&resourceVersion=", version), "")
			if err != nil {
				continue
			}
			var event struct {
				Type   string
				Object object
			}
			for events := json.NewDecoder(stream); events.Decode(&event) == nil; {
				if event.Type != "ADDED" {
					log.Fatalf("the watch of objects got %s: %s", event.Type, event.Object.Message)
				}
				version = event.Object.Metadata.ResourceVersion
				objects.event(event.Object.Metadata.Name, version)
			}
			stream.Close()
		}
	}()
}

func allObjectsRemain(ctx context.Context, objects *history) error {
	list, err := call(ctx, "GET", "")
	if err != nil {
		return err
	}
	found := map[string]int64{}
	for _, item := range list.Items {
		found[item.Metadata.Name] = item.Metadata.ResourceVersion
	}
	objects.mustBeIn("list", found)
	return nil
}
