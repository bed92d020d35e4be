// Package hostconn gives a rollout access to one host: its heddle daemon, its Docker engine and a lock.
//
// All of them share one connection. SSH therefore authenticates once and stays below a firewall's rate
// limit, and a client that has lost its lock cannot change anything, nor can its Compose process.
package hostconn

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"github.com/hashicorp/yamux"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local/sshdial"
)

// Each stream begins with a request and its reply. Neither side sends more before the other has
// responded, so a decoder cannot read too far.
type (
	request struct{ Kind, Name string }
	reply   struct {
		OK    bool
		Error string
		Value string `json:",omitempty"`
	}
)

const (
	kindHeddle  = "heddle"
	kindDocker  = "docker"
	kindLock    = "lock"
	kindExists  = "exists"
	kindContent = "content"
	kindCopy    = "copy"
	kindDigest  = "digest"

	kindListeners = "listeners"
	kindIPv6      = "ipv6"
)

func send(stream net.Conn, message any) error {
	text, err := json.Marshal(message)
	if err == nil {
		_, err = stream.Write(text)
	}
	return err
}

func sessionConfig() *yamux.Config {
	config := yamux.DefaultConfig()
	config.LogOutput = io.Discard
	config.KeepAliveInterval, config.ConnectionWriteTimeout = 10*time.Second, 30*time.Second
	return config
}

// Conn is a connection to a host.
type Conn struct {
	host     sshdial.Host
	session  *yamux.Session
	usesSudo bool
}

// Dial connects to a host. The connection outlives ctx, so that an interrupted rollout can be undone.
func Dial(ctx context.Context, host sshdial.Host) (*Conn, error) {
	conn, err := dialServer(ctx, host)
	if err != nil {
		return nil, err
	}
	session, err := yamux.Client(conn, sessionConfig())
	return &Conn{host: host, session: session, usesSudo: sshdial.UsesSudo(conn)}, err
}

func dialServer(ctx context.Context, host sshdial.Host) (net.Conn, error) {
	if host.SSH != "" {
		return host.DialRollout(ctx)
	}
	client, server := net.Pipe()
	go func() { _ = Serve(context.WithoutCancel(ctx), server, host.Socket) }()
	return client, nil
}

// Close closes the connection and releases its lock.
func (c *Conn) Close() { c.session.Close() }

// IsClosed reports whether the connection has been closed or lost.
func (c *Conn) IsClosed() bool { return c.session.IsClosed() }

// open returns a stream, or nil if the reply is negative.
func (c *Conn) open(r request) (net.Conn, error) {
	stream, _, err := c.exchange(r)
	return stream, err
}

// ask returns the value of a reply.
func (c *Conn) ask(r request) (string, error) {
	stream, value, err := c.exchange(r)
	if stream != nil {
		stream.Close()
	}
	return value, err
}

func (c *Conn) exchange(r request) (_ net.Conn, value string, _ error) {
	const lost = "the connection to the host was lost: %v"
	stream, err := c.session.Open()
	if err != nil {
		return nil, "", overlay.Errorf(overlay.Unavailable, lost, err)
	}

	var response reply
	if err = send(stream, r); err == nil {
		err = json.NewDecoder(stream).Decode(&response)
	}
	if err != nil {
		response = reply{Error: fmt.Sprintf(lost, err)}
	}
	if response.OK {
		return stream, response.Value, nil
	}

	stream.Close()
	if response.Error != "" {
		return nil, "", overlay.Errorf(overlay.Unavailable, "%s", response.Error)
	}
	return nil, "", nil
}

// DialHeddle connects to the host's heddle daemon.
func (c *Conn) DialHeddle(context.Context, string, string) (net.Conn, error) {
	return c.open(request{Kind: kindHeddle})
}

// DialDocker connects to the host's Docker engine.
func (c *Conn) DialDocker(context.Context, string, string) (net.Conn, error) {
	return c.open(request{Kind: kindDocker})
}

// TryLock locks a project on the host until Close. It returns false if another rollout has the lock.
func (c *Conn) TryLock(project string) (bool, error) {
	stream, err := c.open(request{kindLock, project})
	return stream != nil, err
}

// Exists reports whether the host has a file or directory, or might have one that cannot be examined.
func (c *Conn) Exists(path string) (bool, error) {
	stream, err := c.open(request{kindExists, path})
	if stream != nil {
		stream.Close()
	}
	return stream != nil, err
}

// WithDockerHost calls run with a value for DOCKER_HOST that leads to the host's engine until run returns.
func (c *Conn) WithDockerHost(run func(address string) error) error {
	if runtime.GOOS == "windows" && c.usesSudo { // Docker's own SSH connection would be denied
		return c.WithFilter(Filter{}, run)
	}
	if runtime.GOOS == "windows" { // its Docker CLI cannot use a Unix socket
		return run(strings.TrimSuffix(strings.TrimSuffix(c.host.String(), "/"), c.host.Socket))
	}

	listener, err := listenPrivately()
	if err != nil {
		return fmt.Errorf("failed to create a socket for Compose: %w; set TMPDIR to a short path", err)
	}
	defer listener.Close()

	go c.forwardToDocker(listener)
	return run("unix://" + listener.Addr().String())
}

// privateListener is a Unix socket in a directory that only this user can enter.
type privateListener struct {
	net.Listener
	dir string
}

func listenPrivately() (net.Listener, error) {
	dir, err := os.MkdirTemp("", "heddle-")
	if err != nil {
		return nil, err
	}
	listener, err := net.Listen("unix", filepath.Join(dir, "docker"))
	if err != nil {
		os.RemoveAll(dir)
		return nil, err
	}
	return privateListener{listener, dir}, nil
}

func (l privateListener) Close() error {
	defer os.RemoveAll(l.dir)
	return l.Listener.Close()
}

func (c *Conn) forwardToDocker(listener net.Listener) {
	for {
		socket, err := listener.Accept()
		if err != nil {
			return
		}
		go func() {
			defer socket.Close()
			if stream, _ := c.open(request{Kind: kindDocker}); stream != nil { // otherwise Compose reports the failure
				splice(socket, stream)
			}
		}()
	}
}
