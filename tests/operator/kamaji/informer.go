// Command informer caches the ConfigMaps of the namespace `default`, as a controller would. Ten times
// a second, it replaces a file with what it has cached: one line of name and resourceVersion for each.
//
// Usage: informer KUBECONFIG FILE
package main

import (
	"log"
	"os"
	"sort"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/clientcmd"
)

func main() {
	config, err := clientcmd.BuildConfigFromFlags("", os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	client := kubernetes.NewForConfigOrDie(config).CoreV1().RESTClient()
	source := cache.NewListWatchFromClient(client, "configmaps", "default", fields.Everything())
	informer := cache.NewSharedInformer(source, &corev1.ConfigMap{}, 0)
	go informer.Run(nil)
	for range time.Tick(100 * time.Millisecond) {
		var lines []string
		for _, object := range informer.GetStore().List() {
			configMap := object.(*corev1.ConfigMap)
			lines = append(lines, configMap.Name+" "+configMap.ResourceVersion+"\n")
		}
		sort.Strings(lines)
		if err := os.WriteFile(os.Args[2]+".new", []byte(strings.Join(lines, "")), 0o600); err != nil {
			log.Fatal(err)
		}
		if err := os.Rename(os.Args[2]+".new", os.Args[2]); err != nil {
			log.Fatal(err)
		}
	}
}
