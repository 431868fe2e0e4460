// Command go-clients runs many clients of etcd's official Go library and checks their observations.
//
// To run it against any etcd without authentication (it stops early at the end of its input):
//
//	go run . -endpoints http://127.0.0.1:2379 -clients 200 -duration 10m
//
// With authentication, each user needs read and write access to the prefixes <user>/ and shared/:
//
//	go run . -endpoints https://127.0.0.1:2379 -cacert ca.crt -user app-{n} -password secret-{n}
//
// HOLDFAST_TEST_SERVER=/usr/bin/etcd cargo xtask suite clients --only go:: runs the whole test
// with etcd.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// The first clients each write one shared key, which all clients watch.
const sharedKeys = 3

// options are the parsed flags.
type options struct {
	endpoints []string
	tls       *tls.Config
	clients   int
	users     int
	user      string
	password  string
	duration  time.Duration
	interval  time.Duration
	sync      time.Duration
	ttl       int64
}

func main() {
	options, err := parse()
	if err != nil {
		fmt.Fprintln(os.Stderr, "go-clients:", err)
		os.Exit(2)
	}
	if os.Getenv("ETCD_CLIENT_DEBUG") == "" {
		// The library logs each failed attempt. The report already counts them.
		_ = os.Setenv("ETCD_CLIENT_DEBUG", "fatal")
	}
	running, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	running, cancel := context.WithTimeout(running, options.duration)
	defer cancel()
	clients, report := newClients(options)
	go func() {
		// For each input line, print a line once all clients are served again.
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			waitServed(clients)
			fmt.Fprintln(os.Stderr, "all clients are served; failed attempts:", report.failedAttempts())
		}
		cancel()
	}()
	run(running, clients)
	if !report.print(os.Stdout) {
		os.Exit(1)
	}
}

func newClients(options options) ([]*client, *report) {
	report := newReport()
	keyspace := strconv.FormatInt(time.Now().Unix(), 36)
	clients := make([]*client, options.clients)
	for number := range clients {
		clients[number] = newClient(number, options, keyspace, report)
	}
	return clients, report
}

// run runs all clients until the context ends, then checks that each has received all events.
func run(running context.Context, clients []*client) {
	var connected, writing, finished sync.WaitGroup
	connected.Add(len(clients))
	writing.Add(len(clients))
	for _, client := range clients {
		finished.Go(func() {
			isConnected := client.connect()
			connected.Done()
			if isConnected {
				client.write(running)
			}
			writing.Done()
			writing.Wait()
			if isConnected {
				client.finish()
			}
		})
	}
	connected.Wait()
	fmt.Fprintln(os.Stderr, "all clients are connected")
	finished.Wait()
}

func parse() (options, error) {
	var options options
	endpoints := flag.String("endpoints", "http://127.0.0.1:2379", "URLs, separated by commas")
	ca := flag.String("cacert", "", "file of the CA that certifies the servers")
	cert := flag.String("cert", "", "file of a client certificate, for servers that want one")
	key := flag.String("key", "", "file of its key")
	flag.IntVar(&options.clients, "clients", 40, "number of clients")
	flag.IntVar(&options.users, "users", 0,
		"number of users; all other clients share the last one; 0: one each")
	flag.StringVar(&options.user, "user", "", "name of a user; {n} becomes its number, from 0 on")
	flag.StringVar(&options.password, "password", "", "its password; {n} becomes the number")
	flag.DurationVar(&options.duration, "duration", time.Minute, "time after which all finish")
	flag.DurationVar(&options.interval, "interval", time.Second, "time between writes of a client")
	flag.DurationVar(&options.sync, "sync", 0, "how often odd clients ask for the members; 0: never")
	flag.Int64Var(&options.ttl, "ttl", 15, "seconds that a lease lives without renewal")
	flag.Parse()
	if flag.NArg() > 0 {
		return options, fmt.Errorf("unknown argument %q: only flags are expected", flag.Arg(0))
	}
	if options.clients < 1 || options.interval <= 0 || options.ttl < 1 || options.users < 0 {
		return options, fmt.Errorf("-clients, -interval and -ttl must be positive, -users not negative")
	}
	options.endpoints = strings.Split(*endpoints, ",")
	var err error
	options.tls, err = loadTLS(*ca, *cert, *key)
	return options, err
}

func loadTLS(ca, cert, key string) (*tls.Config, error) {
	if ca == "" && cert == "" {
		return nil, nil
	}
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if ca != "" {
		text, err := os.ReadFile(ca)
		if err != nil {
			return nil, err
		}
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM(text) {
			return nil, fmt.Errorf("%s: no PEM certificate in it", ca)
		}
	}
	if cert != "" {
		pair, err := tls.LoadX509KeyPair(cert, key)
		if err != nil {
			return nil, err
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return config, nil
}

// etcdConfig returns the client configuration of one application process.
func (o *options) etcdConfig(number int) (clientv3.Config, string) {
	config := clientv3.Config{
		Endpoints: o.endpoints,
		TLS:       o.tls,
		// The library also uses this timeout for the first renewal of a lease, plus one second.
		DialTimeout:          time.Duration(o.ttl) * time.Second,
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 5 * time.Second,
	}
	if number%2 == 1 {
		config.AutoSyncInterval = o.sync
	}
	if o.user == "" {
		return config, "anybody"
	}
	if o.users > 0 {
		number = min(number, o.users-1)
	}
	config.Username = strings.ReplaceAll(o.user, "{n}", strconv.Itoa(number))
	config.Password = strings.ReplaceAll(o.password, "{n}", strconv.Itoa(number))
	return config, config.Username
}
