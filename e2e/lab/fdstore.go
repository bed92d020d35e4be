//go:build linux

package lab

import (
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// fdStore emulates systemd's file descriptor store (sd_notify(3), FDSTORE=1). It keeps descriptors
// across daemon restarts.
type fdStore struct{ held []heldFD }

type heldFD struct {
	name string
	fd   int
}

// handle processes an sd_notify message and its descriptors, and reports whether it contains
// READY=1.
func (s *fdStore) handle(text string, oob []byte) (ready bool) {
	var fds []int
	if msgs, err := unix.ParseSocketControlMessage(oob); err == nil {
		for i := range msgs {
			if f, err := unix.ParseUnixRights(&msgs[i]); err == nil {
				fds = append(fds, f...)
			}
		}
	}
	vars := map[string]string{}
	for line := range strings.Lines(text) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		vars[key] = value
	}
	for _, fd := range fds {
		unix.CloseOnExec(fd)
		if vars["FDSTORE"] != "1" {
			unix.Close(fd)
			continue
		}
		s.held = append(s.held, heldFD{vars["FDNAME"], fd})
	}
	if vars["FDSTOREREMOVE"] == "1" {
		s.held = slices.DeleteFunc(s.held, func(h heldFD) bool {
			if h.name == vars["FDNAME"] {
				unix.Close(h.fd)
			}
			return h.name == vars["FDNAME"]
		})
	}
	return vars["READY"] == "1"
}

// all returns the stored descriptors and their names.
func (s *fdStore) all() (fds []uintptr, names []string) {
	for _, h := range s.held {
		fds, names = append(fds, uintptr(h.fd)), append(names, h.name)
	}
	return fds, names
}

// drop closes all stored descriptors.
func (s *fdStore) drop() {
	for _, h := range s.held {
		unix.Close(h.fd)
	}
	s.held = nil
}
