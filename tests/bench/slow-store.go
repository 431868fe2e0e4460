// Serves a directory as the read-only S3 bucket "backups", and answers each request after a delay.
//
//	slow-store DIRECTORY ADDRESS DELAY
package main

import (
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// list writes the entries directly below a prefix, which ends with a slash unless it is empty.
func list(out io.Writer, root, prefix string) {
	entries, _ := os.ReadDir(filepath.Join(root, prefix))
	fmt.Fprint(out, "<ListBucketResult>")
	for _, entry := range entries {
		name := prefix + entry.Name()
		if info, err := entry.Info(); err == nil && !entry.IsDir() {
			fmt.Fprintf(out, "<Contents><Key>%s</Key><Size>%d</Size><LastModified>%s</LastModified></Contents>",
				name, info.Size(), info.ModTime().UTC().Format(time.RFC3339))
		} else {
			fmt.Fprintf(out, "<CommonPrefixes><Prefix>%s/</Prefix></CommonPrefixes>", name)
		}
	}
	fmt.Fprint(out, "</ListBucketResult>")
}

func main() {
	root, address := os.Args[1], os.Args[2]
	delay, err := time.ParseDuration(os.Args[3])
	if err != nil {
		log.Fatal(err)
	}
	log.Fatal(http.ListenAndServe(address, http.HandlerFunc(func(out http.ResponseWriter, in *http.Request) {
		time.Sleep(delay)
		if query := in.URL.Query(); query.Has("list-type") {
			list(out, root, query.Get("prefix"))
			return
		}
		out.Header().Set("ETag", `"1"`)
		http.ServeFile(out, in, filepath.Join(root, strings.TrimPrefix(in.URL.Path, "/backups")))
	})))
}
