// Command kubernetes-client uses the Kubernetes API servers of two tenants, whose objects have the
// same names, and checks that neither tenant notices the other.
//
// tests/blackbox/clients/kubernetes.rs starts the servers. The API server of the first tenant compacts every
// few seconds; that of the second one does not compact before the test has ended. With one tenant,
// it checks that an informer does not notice a migration of the store.
package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"os"
	"time"

	"k8s.io/client-go/rest"
)

// Timeout of the test. All steps together take about 20 seconds on two cores.
const timeout = 5 * time.Minute

func main() {
	access := rest.TLSClientConfig{}
	flag.StringVar(&access.CAFile, "cacert", "", "file of the CA that certifies the API servers")
	flag.StringVar(&access.CertFile, "cert", "", "file of an administrator's client certificate")
	flag.StringVar(&access.KeyFile, "key", "", "file of its key")
	flag.Parse()
	if flag.NArg() != 2 && flag.NArg() != 4 {
		fmt.Fprintln(os.Stderr, "expected for one or two tenants: the directory of its files "+
			"(tenant create --out), and the URL of its API server")
		os.Exit(2)
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	first := newTenant(flag.Arg(0), flag.Arg(1), access)
	if flag.NArg() == 2 {
		migrate(ctx, first)
	} else {
		run(ctx, first, newTenant(flag.Arg(2), flag.Arg(3), access))
	}
	fmt.Println("passed")
}

func run(ctx context.Context, busy, quiet *tenant) {
	for _, tenant := range []*tenant{busy, quiet} {
		tenant.store = newStore(ctx, tenant.dir)
		tenant.defineWidgets(ctx)
		tenant.createWidgets(ctx)
	}
	// From here on, the revisions of the two tenants differ.
	busy.updateWidgets(ctx, 1)
	conflicts(ctx, busy, quiet)
	busyEvents, quietEvents := busy.watchWidgets(ctx), quiet.watchWidgets(ctx)
	busyPage, quietPage := busy.firstPage(ctx), quiet.firstPage(ctx)
	busy.checkStore(ctx)
	quiet.checkStore(ctx)

	pause("the store may restart")
	busy.updateWidgets(ctx, 4)
	quiet.updateWidgets(ctx, 4)
	busyEvents.wait("MODIFIED", widgets)
	quietEvents.wait("MODIFIED", widgets)

	busy.waitCompacted(ctx, quietPage.revision)
	busy.expectExpired(ctx, busyPage)
	quiet.readOn(ctx, quietPage)
	quiet.checkHistory(ctx, quietPage.revision)

	busy.deleteWidgets(ctx)
	busyEvents.wait("DELETED", widgets)
	quiet.readOn(ctx, quiet.firstPage(ctx))
	quietEvents.expectOnly("MODIFIED", widgets)
}

// pause says that the caller may do something now, and waits for a line from it.
func pause(reason string) {
	fmt.Println(reason)
	if !bufio.NewScanner(os.Stdin).Scan() {
		fail("the input ended while waiting after %q", reason)
	}
}

// must ends the program if a step has failed.
func must(err error, step string, arguments ...any) {
	if err != nil {
		fail("%s: %v", fmt.Sprintf(step, arguments...), err)
	}
}

func fail(format string, arguments ...any) {
	fmt.Fprintf(os.Stderr, "FAILED: "+format+"\n", arguments...)
	os.Exit(1)
}
