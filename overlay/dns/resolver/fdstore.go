//go:build linux

package resolver

import (
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"os"

	"github.com/coreos/go-systemd/v22/activation"
	"golang.org/x/sys/unix"
)

// FDStore keeps descriptors while the daemon restarts: its supervisor holds copies of them, as
// sd_notify(3) has it (FDSTORE=1), and hands them to the next daemon. Without a supervisor it keeps
// nothing.
type FDStore struct {
	socket string // where the supervisor listens; "" where there is none
	// what an earlier daemon has left and nobody has taken yet, by short name
	had map[string]*os.File
}

// shortName is what the supervisor knows a name by. All of them come in one variable of the
// environment, for which Linux has 128 KiB (execve(2)).
func shortName(name string) string {
	sum := sha256.Sum256([]byte(name))
	return base64.RawURLEncoding.EncodeToString(sum[:shortLength*6/8])
}

const shortLength = 12 // characters of 6 bits

// OpenFDStore takes what an earlier daemon has left. It is called once, by the process, before
// others open much: descriptors come in below all that are open, where some libraries need theirs.
func OpenFDStore() *FDStore {
	s := &FDStore{socket: os.Getenv("NOTIFY_SOCKET"), had: map[string]*os.File{}}
	for _, f := range activation.Files(true) {
		name := f.Name()
		f = moveUp(f)
		if len(name) != shortLength { // of the first builds
			long := name
			name = shortName(long)
			// else the supervisor would take the same descriptor for a duplicate
			if s.drop(long) == nil {
				_ = s.keep(name, f) // without it a later start opens another
			}
		}
		if old := s.had[name]; old != nil {
			old.Close()
		}
		s.had[name] = f
	}
	return s
}

// moveUp gives an open file a descriptor that select(2) can't use, where the process may have one.
func moveUp(f *os.File) *os.File {
	const selectable = 1024 // FD_SETSIZE
	high := -1
	err := withFD(f, func(fd int) (err error) {
		high, err = unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, selectable)
		return err
	})
	if err != nil {
		return f
	}
	f.Close()
	return os.NewFile(uintptr(high), f.Name())
}

// withFD runs fn with the descriptor of a file, which stays as it is.
func withFD(f *os.File, fn func(fd int) error) error {
	raw, err := f.SyscallConn()
	if err != nil {
		return err
	}
	var failed error
	err = raw.Control(func(fd uintptr) { failed = fn(int(fd)) })
	return errors.Join(err, failed)
}

// take is the descriptor of a name that an earlier daemon has left, or nil. It is the caller's
// then.
func (s *FDStore) take(name string) *os.File {
	f := s.had[shortName(name)]
	delete(s.had, shortName(name))
	return f
}

// put has the supervisor hold a descriptor under a name.
func (s *FDStore) put(name string, f *os.File) error { return s.keep(shortName(name), f) }

// remove has the supervisor let go of a name.
func (s *FDStore) remove(name string) error { return s.drop(shortName(name)) }

func (s *FDStore) keep(short string, f *os.File) error {
	return withFD(f, func(fd int) error { return s.notify("FDSTORE=1\nFDNAME="+short, fd) })
}

func (s *FDStore) drop(short string) error { return s.notify("FDSTOREREMOVE=1\nFDNAME=" + short) }

// rest lets go of what nobody has taken.
func (s *FDStore) rest() (err error) {
	for short, f := range s.had {
		f.Close()
		if e := s.drop(short); e != nil {
			err = e
		}
	}
	clear(s.had)
	return err
}

func (s *FDStore) notify(state string, fds ...int) error {
	if s.socket == "" {
		return nil
	}
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("tell the supervisor: %w", err)
	}
	defer unix.Close(fd)
	var rights []byte
	if len(fds) > 0 {
		rights = unix.UnixRights(fds...)
	}
	if err := unix.Sendmsg(fd, []byte(state), rights, &unix.SockaddrUnix{Name: s.socket},
		0); err != nil {
		return fmt.Errorf("tell the supervisor: %w", err)
	}
	return nil
}
