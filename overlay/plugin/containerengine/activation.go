package containerengine

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/heddle-net/heddle/overlay/httpjson"
)

// systemd keeps listening on docker.sock after `systemctl stop docker`, and any connection starts Docker
// and its containers again. That includes one made while dockerd is still shutting down. By then, dockerd
// has closed its own copy of the socket, so the test is whether it has one.

// The programs that may hold the socket. Some distributions rename dockerd.
var (
	activators = regexp.MustCompile(`^systemd(-socket-activate)?$`)
	servers    = regexp.MustCompile(`docker|podman|proxy`)
)

type mayStartKey struct{}

// mayStartEngine returns a context whose requests may start a stopped engine.
func mayStartEngine(ctx context.Context) context.Context {
	return context.WithValue(ctx, mayStartKey{}, true)
}

// dialIfRunning returns a function that connects to a socket, unless that would start Docker again.
// The first connection of a boot may start it, because a host that enables only docker.socket depends on that.
func dialIfRunning(socket string) dialFunc {
	dial, holders := httpjson.Unix(socket), &socketHolders{path: socket}
	var hasDialed atomic.Bool
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		isBoot := !hasDialed.Swap(true) && !hasRunSinceBoot()
		if !isBoot && ctx.Value(mayStartKey{}) == nil && holders.isOnlyActivator() {
			return nil, syscall.ECONNREFUSED
		}
		return dial(ctx, network, address)
	}
}

// hasRunSinceBoot reports whether dockerd has left anything in its directory on tmpfs.
func hasRunSinceBoot() bool {
	entries, _ := os.ReadDir("/run/docker")
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool { return e.Name() != "plugins" })
}

// socketHolders remembers which processes have a listening socket, because finding them is costly.
type socketHolders struct {
	path string

	mu                sync.Mutex
	server, activator descriptor
}

// descriptor is a link in /proc/PID/fd.
type descriptor struct{ path, target string }

func (d descriptor) isOpen() bool {
	target, err := os.Readlink(d.path)
	return err == nil && target == d.target
}

// isOnlyActivator reports whether systemd listens on Docker's socket, and no server does. Podman's API is
// meant to start on demand, and runs no containers when it does.
func (h *socketHolders) isOnlyActivator() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.server.isOpen() {
		return false
	}
	path, err := filepath.EvalSymlinks(h.path)
	if err != nil || filepath.Base(path) != "docker.sock" {
		return false
	}

	sockets := []string{h.activator.target}
	if !h.activator.isOpen() {
		sockets = listenersAt(path)
		h.activator = findHolder(sockets, activators)
	}
	h.server = findHolder(sockets, servers)
	return h.activator.isOpen() && !h.server.isOpen()
}

// listenersAt returns the Unix sockets that listen at a path, as targets of descriptors.
func listenersAt(path string) (sockets []string) {
	const flags, inode, name, listening = 3, 6, 7, "00010000"
	table, _ := os.ReadFile("/proc/thread-self/net/unix")
	for line := range strings.Lines(string(table)) {
		fields := strings.Fields(line)
		if len(fields) <= name || fields[flags] != listening || filepath.Base(fields[name]) != filepath.Base(path) {
			continue
		}
		if bound, _ := filepath.EvalSymlinks(fields[name]); bound == path {
			sockets = append(sockets, "socket:["+fields[inode]+"]")
		}
	}
	return sockets
}

// findHolder returns a descriptor that one of the programs has for one of the sockets, or the zero value.
func findHolder(sockets []string, programs *regexp.Regexp) descriptor {
	if len(sockets) == 0 {
		return descriptor{}
	}
	for _, process := range processes() {
		program, _ := os.Readlink(process + "/exe")
		if !programs.MatchString(filepath.Base(strings.TrimSuffix(program, " (deleted)"))) {
			continue
		}
		links, _ := filepath.Glob(process + "/fd/*")
		for _, link := range links {
			if target, _ := os.Readlink(link); slices.Contains(sockets, target) {
				return descriptor{link, target}
			}
		}
	}
	return descriptor{}
}

// processes returns the directory of each process in /proc.
func processes() []string {
	dirs, _ := filepath.Glob("/proc/[0-9]*") // the pattern is valid
	return dirs
}
