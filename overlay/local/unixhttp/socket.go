//go:build linux

// Package unixhttp serves HTTP on Unix sockets and identifies callers by their peer credentials.
package unixhttp

import (
	"fmt"
	"net"
	"os"
	"os/user"
	"path/filepath"
	"strconv"

	"github.com/heddle-net/heddle/overlay"
)

// Listen creates a Unix socket with mode 0600, or 0660 if group is set. It replaces a stale socket
// atomically, so the path never refers to a socket that is not ready.
func Listen(path, group string) (net.Listener, error) {
	if c, err := net.Dial("unix", path); err == nil {
		c.Close()
		return nil, overlay.Errorf(overlay.InUse,
			"another daemon is listening on %s; stop it, or use another --socket", path)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, overlay.Errorf(overlay.Internal, "failed to create the socket directory: %w", err)
	}

	temporary := fmt.Sprintf("%s.%d", path, os.Getpid())
	os.Remove(temporary)
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: temporary, Net: "unix"})
	if err != nil {
		return nil, overlay.Errorf(overlay.Internal, "failed to listen on %s: %w", path, err)
	}
	l.SetUnlinkOnClose(false) // the file is renamed below

	if err := expose(temporary, path, group); err != nil {
		l.Close()
		os.Remove(temporary)
		return nil, overlay.Errorf(overlay.Internal, "failed to listen on %s: %w", path, err)
	}
	return l, nil
}

// expose sets the permissions of a new socket and moves it into place.
func expose(temporary, path, group string) error {
	if err := os.Chmod(temporary, 0o600); err != nil {
		return err
	}
	if group != "" {
		if err := shareWithGroup(temporary, group); err != nil {
			return err
		}
	}
	return os.Rename(temporary, path)
}

// shareWithGroup gives a group read and write access to a file.
func shareWithGroup(path, name string) error {
	group, err := user.LookupGroup(name)
	if err != nil {
		return err
	}
	gid, err := strconv.Atoi(group.Gid)
	if err != nil {
		return err
	}

	if err := os.Chown(path, 0, gid); err != nil {
		return err
	}
	return os.Chmod(path, 0o660)
}
