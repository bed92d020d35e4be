//go:build linux

package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httputil"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

const invitation = `
== The cluster is yours, with a little traffic. Open these in your browser:
  site       %s
  dashboard  %s (works once)

This shell is on n1. Try these, and end the demo with exit:
  heddle service ps web
  heddle trace web1 db --port 5432 -v
  heddle endpoint drain web1    # then reload the site
  heddle doctor --cluster
%s
For a shell on another host, use a second terminal:
`

const policySuggestions = `  heddle flows shop --denied
  heddle policy rm shop         # then watch the dashboard
`

// explore hands the cluster to the user until the shell exits. The programs are in bin.
func explore(ctx context.Context, c *cluster.Cluster, bin string, hasPolicy bool) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	runtime.LockOSThread() // the dashboard's Pdeathsig follows this thread
	defer runtime.UnlockOSThread()

	site, siteErr := forwardSite(ctx, c)
	dashboard, dashboardErr := startDashboard(ctx, c.Host(1), bin)
	if err := errors.Join(siteErr, dashboardErr, startTraffic(c)); err != nil {
		return err
	}

	suggestions := ""
	if hasPolicy {
		suggestions = policySuggestions
	}
	fmt.Printf(invitation, site, dashboard, suggestions)
	nsenter := "nsenter"
	if os.Getenv("SUDO_USER") != "" {
		nsenter = "sudo nsenter"
	}
	if os.Getenv(remedyVariable) != "" {
		nsenter = "nsenter -U --preserve-credentials"
	}
	for _, h := range c.Hosts()[1:] {
		fmt.Printf("  %s -m -n -p -u -t %s env \"PATH=%s:$PATH\" sh    # %s\n", nsenter, strings.Split(h.Path(""), "/")[2], bin, h.Name())
	}
	fmt.Println()
	return runShell(ctx, c.Host(1))
}

// forwardSite serves the published port of n3 on this machine's loopback address.
func forwardSite(ctx context.Context, c *cluster.Cluster) (url string, err error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	context.AfterFunc(ctx, func() { listener.Close() })

	proxy := httputil.NewSingleHostReverseProxy(siteURL(c.Host(3)))
	proxy.Transport = outsideTransport(c)
	proxy.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, err error) {
		http.Error(w, err.Error(), http.StatusBadGateway)
	}
	mux := http.NewServeMux()
	mux.Handle("/{$}", proxy) // a request for the icon would take every other turn
	go func() { _ = http.Serve(listener, mux) }()
	return "http://" + listener.Addr().String() + "/", nil
}

// startDashboard runs `heddle dashboard` outside the hosts, with the socket of h.
func startDashboard(ctx context.Context, h *lab.Host, bin string) (url string, err error) {
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, filepath.Join(bin, "heddle"), "dashboard")
	cmd.Env = []string{"HEDDLE_SOCKET=" + h.Path("/run/heddle/heddle.sock")} // and not the user's context
	cmd.Stderr = &stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: unix.SIGKILL}
	stdout, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return "", fmt.Errorf("failed to start the dashboard: %w", err)
	}

	url, err = bufio.NewReader(stdout).ReadString('\n')
	if err != nil {
		return "", fmt.Errorf("the dashboard printed no link: %v: %s", cmd.Wait(), &stderr)
	}
	return strings.TrimSpace(url), nil
}

// startTraffic gives the dashboard allowed and denied connections to show.
func startTraffic(c *cluster.Cluster) error {
	for _, flow := range []struct {
		host          int
		workload, url string
	}{
		{1, "guest", "http://web"}, {1, "guest", "http://db:5432"}, {1, "web1", "http://db:5432"}, {2, "web2", "http://db:5432"},
	} {
		loop := fmt.Sprintf("while :; do ip netns exec %s fetch %s; sleep 1; done", flow.workload, flow.url)
		if _, err := c.Host(flow.host).Start(lab.Command{Args: []string{"sh", "-c", loop}}); err != nil {
			return err
		}
	}
	return nil
}

// runShell runs a shell on h, which is interactive if the standard input is this process's terminal.
func runShell(ctx context.Context, h *lab.Host) error {
	_, err := unix.IoctlGetInt(unix.Stdin, unix.TIOCGPGRP)
	isTerminal := err == nil

	const start = "cd " + workDir + "; export PS1='n1# ' HISTFILE=; command -v bash >/dev/null && exec bash --norc; exec sh"
	shell, err := h.Start(lab.Command{
		Args: []string{"sh", "-c", start}, Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr, Foreground: isTerminal,
	})
	if err != nil {
		return err
	}
	err = shell.Wait(ctx)

	if isTerminal {
		signal.Ignore(unix.SIGTTOU) // otherwise reclaiming the terminal would stop this process
		if err := unix.IoctlSetPointerInt(unix.Stdin, unix.TIOCSPGRP, unix.Getpgrp()); err != nil {
			return fmt.Errorf("failed to reclaim the terminal: %w", err)
		}
	}
	if _, ok := errors.AsType[*lab.ExitError](err); ok {
		return nil // only the exit code of the user's last command
	}
	return err
}
