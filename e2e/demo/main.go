//go:build linux

// Command demo demonstrates heddle on one machine. It forms a cluster of five hosts in namespaces,
// creates a network, fetches a page across hosts and kills the Raft leader. It requires root,
// iproute2 and the heddle binary, and cleans up after itself.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

func main() {
	lab.Main()
	probe.Main()
	shell := flag.Bool("shell", false,
		"after the demo, open a shell on one of the hosts")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, unix.SIGTERM)
	err := run(ctx, *shell)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "demo:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, shell bool) (err error) {
	if err := preflight(ctx); err != nil {
		return err
	}
	begin := time.Now()
	d := &demo{}
	d.explain("Starting five simulated hosts on one switch. Each has its own network, processes, /run and /var/lib/heddle.\n" +
		"Three become managers, which replicate the cluster state with Raft. The other two become workers.")
	d.c, err = cluster.NewHosts(ctx, "demo", cluster.Config{Managers: 3, Workers: 2, Show: d.show})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.c.Close()) }()
	if err := d.c.Form(ctx); err != nil {
		return err
	}
	d.explain(fmt.Sprintf("The cluster was ready in %s.", time.Since(begin).Round(10*time.Millisecond)))
	for _, step := range []func(context.Context) error{d.network, d.fetch, d.inspect, d.killLeader} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	d.explain(fmt.Sprintf("Done in %s. The demo formed a five-node cluster, connected workloads on two hosts over IPv4 and IPv6,\n"+
		"and kept them connected while the leader failed.",
		time.Since(begin).Round(100*time.Millisecond)))
	if shell {
		return d.shell(ctx)
	}
	return nil
}

// demo holds the state that the steps share.
type demo struct {
	c   *cluster.Cluster
	web cluster.Endpoint // the web server's endpoint, on the first worker
}

func (d *demo) server() *lab.Host { return d.c.Host(4) }
func (d *demo) client() *lab.Host { return d.c.Host(5) }

// explain prints an explanation.
func (d *demo) explain(s string) { fmt.Printf("\n== %s\n", strings.ReplaceAll(s, "\n", "\n   ")) }

// show prints a command with its host's prompt, followed by its output.
func (d *demo) show(h *lab.Host, command, output string) {
	var b strings.Builder
	fmt.Fprintf(&b, "\n%s# %s\n", h.Name(), command)
	if output != "" {
		fmt.Fprintln(&b, output)
	}
	fmt.Print(b.String())
}

// do runs a command on a host and shows it.
func (d *demo) do(ctx context.Context, h *lab.Host, args ...string) error {
	out, err := h.Output(ctx, args...)
	if err != nil {
		return err
	}
	line := strings.Join(args, " ")
	if self, err := os.Executable(); err == nil {
		line = strings.ReplaceAll(line, self+" "+probe.Command, "probe")
	}
	d.show(h, line, strings.TrimSpace(out))
	return nil
}

func (d *demo) heddle(ctx context.Context, h *lab.Host, args ...string) error {
	_, err := d.c.Do(ctx, h, args...)
	return err
}

// network creates the network and starts a web server in it.
func (d *demo) network(ctx context.Context) error {
	d.explain("Creating an overlay network with IPv4 and IPv6. `heddle attach` connects a workload to it.\n" +
		"Here the workload is a new network namespace on " + d.server().Name() + ", which will run a web server.")
	if err := d.heddle(ctx, d.c.Host(1), "network", "create", "demo", "--ipv6"); err != nil {
		return err
	}
	if err := d.heddle(ctx, d.server(), "attach", "web", "--network", "demo"); err != nil {
		return err
	}
	args := append([]string{"ip", "netns", "exec", "web"},
		probe.Args("serve", "-text", "hello from "+d.server().Name())...)
	if err := d.serve(ctx, args); err != nil {
		return err
	}
	var rows []cluster.Endpoint
	if err := d.c.JSON(
		ctx, d.server(), &rows, "endpoint", "ls", "--local", "--format", "json",
	); err != nil {
		return err
	}
	if len(rows) != 1 {
		return fmt.Errorf("%s lists %d local endpoints, expected 1", d.server().Name(), len(rows))
	}
	d.web = rows[0]
	return nil
}

// serve starts the web server and waits until it listens.
func (d *demo) serve(ctx context.Context, args []string) error {
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer r.Close()
	_, err = d.server().Start(lab.Command{Args: args, Stdout: w, Stderr: os.Stderr})
	w.Close()
	if err != nil {
		return err
	}
	line := make([]byte, 80)
	if n, err := r.Read(line); err != nil || n == 0 {
		return fmt.Errorf("failed to start the web server: %w", err)
	}
	return ctx.Err()
}

// fetch requests the page from the other worker over IPv4 and IPv6.
func (d *demo) fetch(ctx context.Context) error {
	d.explain(fmt.Sprintf("`heddle run` runs a command in a temporary network namespace that is attached to the network. Here %s\n"+
		"fetches a page from %s. The first packet gets through, because both hosts know the new address when attach returns.",
		d.client().Name(), d.server().Name()))
	for _, url := range d.urls() {
		if err := d.do(ctx, d.client(), append([]string{
			"heddle", "run", "--network", "demo", "--",
		}, probe.Args("fetch", url)...)...); err != nil {
			return fmt.Errorf("failed to fetch %s: %w", url, err)
		}
	}
	return nil
}

func (d *demo) urls() []string {
	return []string{
		fmt.Sprintf("http://%s/", d.web.IPv4.Addr()),
		fmt.Sprintf("http://[%s]/", d.web.IPv6.Addr()),
	}
}

// inspect shows the network as the CLI and the kernel see it.
func (d *demo) inspect(ctx context.Context) error {
	d.explain("Attaching a long-lived workload on " + d.client().Name() +
		", then showing the node's status and the network:")
	for _, args := range [][]string{
		{"attach", "client", "--network", "demo"}, {"status"}, {"network", "inspect", "demo"},
	} {
		if err := d.heddle(ctx, d.client(), args...); err != nil {
			return err
		}
	}
	var nets []cluster.Network
	if err := d.c.JSON(ctx, d.client(), &nets, "network", "inspect", "demo"); err != nil {
		return err
	}
	if len(nets) != 1 {
		return fmt.Errorf("network inspect lists %d networks, expected 1", len(nets))
	}
	n := nets[0]
	d.explain(fmt.Sprintf("This is the kernel state on %s. Each network has its own namespace with a bridge and a VXLAN device.\n"+
		"An FDB entry maps the server's MAC %s to %s (%s), and neighbour entries map its IPs to that MAC.\n"+
		"heddle installs these as permanent entries, so no learning or flooding is needed.", d.client().Name(),
		d.web.MAC, d.server().Name(), d.server().Addr()))
	if err := d.do(ctx, d.client(), "ip", "netns", "exec", n.Namespace, "bridge", "fdb", "show",
		"dev", n.Device); err != nil {
		return err
	}
	return d.do(ctx, d.client(), "ip", "-n", n.Namespace, "neigh", "show", "nud", "permanent")
}

// killLeader kills the Raft leader and shows that traffic and writes continue.
func (d *demo) killLeader(ctx context.Context) error {
	leader, err := d.c.Leader(ctx, d.client())
	if err != nil {
		return err
	}
	d.explain(fmt.Sprintf("Killing the daemon on %s, the Raft leader, with SIGKILL. Traffic keeps flowing, and the other managers\n"+
		"elect a new leader.", leader.Name()))
	if err := leader.KillDaemon(); err != nil {
		return err
	}
	killed := time.Now()
	d.show(leader, "kill -9 $(pidof heddle)", "")
	for _, url := range d.urls() {
		if err := d.do(ctx, d.client(), append([]string{
			"ip", "netns", "exec", "client",
		}, probe.Args("fetch", url)...)...); err != nil {
			return fmt.Errorf("failed to fetch %s after killing the leader: %w", url, err)
		}
	}
	err = cluster.Eventually(ctx, 20*time.Second, func(ctx context.Context) error {
		return d.heddle(ctx, d.client(), "network", "create", "second")
	})
	if err != nil {
		return fmt.Errorf("failed to create a network after killing the leader: %w", err)
	}
	d.explain(
		fmt.Sprintf("The next write succeeded %s after the kill. Restarting the killed daemon, which rejoins as a follower:",
			time.Since(killed).Round(10*time.Millisecond)),
	)
	if err := leader.StartDaemon(); err != nil {
		return err
	}
	return d.heddle(ctx, d.client(), "node", "ls")
}

// shell runs an interactive shell on the first host.
func (d *demo) shell(ctx context.Context) error {
	tty, err := os.OpenFile("/dev/tty", os.O_RDWR, 0)
	if err != nil {
		return errors.New("the shell requires a terminal; use `make demo` instead")
	}
	defer tty.Close()
	bin, err := cluster.Bin()
	if err != nil {
		return err
	}
	d.explain("You are on n1. Hosts n2 to n5 are 192.168.77.2 to 192.168.77.5. Try `heddle status` or `heddle run --network demo -- sh`.\n" +
		"Run `exit` to remove all hosts. For a shell on another host, run one of these in a second terminal:")
	for _, h := range d.c.Hosts()[1:] {
		fmt.Printf("   PATH=%s:$PATH nsenter -a -t %s sh    # %s\n", bin,
			strings.Split(h.Path(""), "/")[2], h.Name())
	}
	p, err := d.c.Host(1).Start(lab.Command{
		Args: []string{"sh", "-i"}, Env: []string{"PS1=n1# "}, Stdin: tty, Stdout: tty, Stderr: tty,
		Foreground: true,
	})
	if err != nil {
		return err
	}
	err = p.Wait(ctx)
	signal.Ignore(unix.SIGTTOU) // otherwise reclaiming the terminal would stop this process
	if pg := unix.IoctlSetPointerInt(int(tty.Fd()), unix.TIOCSPGRP, unix.Getpgrp()); pg != nil {
		return fmt.Errorf("failed to reclaim the terminal: %w", pg)
	}
	if _, ok := errors.AsType[*lab.ExitError](err); ok {
		return nil // only the exit code of the user's last command
	}
	return err
}
