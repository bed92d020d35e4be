package hostconn

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"

	"github.com/hashicorp/yamux"

	"github.com/heddle-net/heddle/overlay/local"
)

// server is the end of a Conn on the host.
type server struct {
	heddleSocket string
	dockerSocket func() (string, error)
}

// Serve serves a Conn on this host until it is closed or the client stops responding.
func Serve(ctx context.Context, conn io.ReadWriteCloser, heddleSocket string) error {
	session, err := yamux.Server(conn, sessionConfig())
	if err != nil {
		return err
	}

	s := server{heddleSocket, sync.OnceValues(func() (string, error) { return findDocker(ctx) })}
	for {
		stream, err := session.AcceptStreamWithContext(ctx)
		if err != nil {
			return nil // the client has left
		}
		go s.serve(ctx, stream)
	}
}

func (s server) serve(ctx context.Context, stream net.Conn) {
	defer stream.Close()
	var r request
	if json.NewDecoder(stream).Decode(&r) != nil {
		return
	}

	switch r.Kind {
	case kindExists:
		_, err := os.Stat(r.Name)
		if errors.Is(err, fs.ErrPermission) {
			_, err = contentThroughDocker(ctx, r.Name)
		}
		respond(stream, !errors.Is(err, fs.ErrNotExist), nil)
	case kindContent:
		content := contentOf(r.Name)
		if content == Unknown {
			content, _ = contentThroughDocker(ctx, r.Name)
		}
		_ = send(stream, reply{OK: true, Value: string(content)})
	case kindDigest:
		_ = send(stream, reply{OK: true, Value: digestOf(r.Name)})
	case kindListeners:
		_ = send(stream, reply{OK: true, Value: listenersOf(r.Name)})
	case kindIPv6:
		_ = send(stream, reply{OK: true, Value: globalIPv6()})
	case kindCopy:
		if id, err := copyToImage(ctx, r.Name); err != nil {
			respond(stream, false, err)
		} else {
			_ = send(stream, reply{OK: true, Value: id})
		}
	case kindLock:
		holdLock(stream, r.Name)
	default:
		conn, err := s.dial(ctx, r.Kind)
		respond(stream, err == nil, err)
		if err == nil {
			splice(conn, stream)
		}
	}
}

func respond(stream net.Conn, ok bool, err error) {
	r := reply{OK: ok}
	if err != nil {
		r.Error = err.Error()
	}
	_ = send(stream, r) // the next read fails too
}

// holdLock binds an abstract socket until the stream ends. Unlike a file, that leaves nothing behind.
func holdLock(stream net.Conn, project string) {
	lock, err := net.Listen("unix", fmt.Sprintf("@heddle-rollout-%x", sha256.Sum256([]byte(project))))
	if errors.Is(err, syscall.EADDRINUSE) {
		respond(stream, false, nil)
		return
	}
	respond(stream, err == nil, err)
	if err == nil {
		_, _ = io.Copy(io.Discard, stream)
		lock.Close()
	}
}

func (s server) dial(ctx context.Context, kind string) (net.Conn, error) {
	if kind == kindHeddle {
		return local.Dial(ctx, s.heddleSocket)
	}
	if kind != kindDocker {
		return nil, fmt.Errorf("unknown request %q; upgrade heddle on this host", kind)
	}

	socket, err := s.dockerSocket()
	if err != nil {
		return nil, err
	}
	conn, err := new(net.Dialer).DialContext(ctx, "unix", socket)
	if err != nil {
		return nil, fmt.Errorf("cannot connect to Docker: %w; check that it runs, and that this user is in the group docker", err)
	}
	return conn, nil
}

// findDocker returns the socket that the user's docker command connects to.
func findDocker(ctx context.Context) (string, error) {
	out, err := exec.CommandContext(ctx, "docker", "context", "inspect", "--format={{.Endpoints.docker.Host}}").Output()
	if err != nil {
		return "", fmt.Errorf("cannot find Docker: %w; check that `docker context inspect` works on this host", err)
	}

	address := strings.TrimSpace(string(out))
	socket, isLocal := strings.CutPrefix(address, "unix://")
	if !isLocal {
		return "", fmt.Errorf(
			"cannot use Docker at %s, because Docker and heddle must be on the same host; use --hosts in place of DOCKER_HOST or a Docker context", address)
	}
	return socket, nil
}

// splice copies between a Unix socket and a stream until both directions have ended.
func splice(socket, stream net.Conn) {
	defer socket.Close()
	var sending sync.WaitGroup
	sending.Go(func() {
		_, _ = io.Copy(stream, socket)
		stream.Close() // closes only this direction
	})

	_, _ = io.Copy(socket, stream)
	_ = socket.(*net.UnixConn).CloseWrite()
	sending.Wait()
}
