//go:build linux

package resolver

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/internal/testenv"
)

// supervisor returns a fake NOTIFY_SOCKET, and a function that returns the messages sent to it.
func supervisor(t *testing.T) (path string, messages func() []string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "notify")
	c, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	const last = "END" // follows the queued messages, which closing the socket would discard
	all := make(chan string, 10000)
	go func() {
		defer close(all)
		for b := make([]byte, 1000); ; {
			n, _, err := c.ReadFrom(b)
			if err != nil || string(b[:n]) == last {
				return
			}
			all <- string(b[:n])
		}
	}()
	return path, func() (received []string) {
		if err := (&FDStore{socket: path}).notify(last); err != nil {
			t.Fatal(err)
		}
		for s := range all {
			received = append(received, s)
		}
		return received
	}
}

const manySockets = 1500

func longName(i int) string { return fmt.Sprintf("dns-%032x-udp-%032x", i, i) }

// A daemon that inherits more descriptors than select(2) supports can still use nftables. It
// recovers every descriptor, including those that an earlier version stored under long names.
func TestManyStoredDescriptors(t *testing.T) {
	testenv.NeedRoot(t)
	if os.Getenv("HEDDLE_TEST_STORED") != "" {
		takeStored(t)
		return
	}
	path, messages := supervisor(t)
	cmd := exec.Command("sh", "-c", `export LISTEN_PID=$$; exec "$0" "$@"`, os.Args[0], "-test.run",
		"^TestManyStoredDescriptors$", "-test.v")
	var names []string
	for i := range manySockets {
		f, err := os.Open("/dev/null")
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		cmd.ExtraFiles = append(cmd.ExtraFiles, f)
		name := longName(i)
		if i%2 == 0 {
			name = shortName(name)
		}
		names = append(names, name)
	}
	cmd.Env = append(os.Environ(), "HEDDLE_TEST_STORED=1", "NOTIFY_SOCKET="+path,
		fmt.Sprint("LISTEN_FDS=", manySockets), "LISTEN_FDNAMES="+strings.Join(names, ":"))
	if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "--- PASS") {
		t.Fatalf("%v\n%s", err, out)
	}
	removed, stored := map[string]bool{}, map[string]bool{}
	for _, s := range messages() {
		if name, ok := strings.CutPrefix(s, "FDSTOREREMOVE=1\nFDNAME="); ok {
			removed[name] = true
		} else if name, ok := strings.CutPrefix(s, "FDSTORE=1\nFDNAME="); ok {
			stored[name] = true
		}
	}
	for i := 1; i < manySockets; i += 2 {
		if name := longName(i); !removed[name] || !stored[shortName(name)] {
			t.Fatalf("%s is not stored under a short name: %v, %v", name, removed[name],
				stored[shortName(name)])
		}
	}
	if len(stored) != manySockets/2 {
		t.Errorf("%d descriptors were stored again", len(stored))
	}
}

// takeStored runs in the child process that inherits the descriptors.
func takeStored(t *testing.T) {
	s := OpenFDStore()
	k := kernel.New(kernel.Config{})
	defer k.Close()
	for i := range manySockets {
		f := s.take(longName(i))
		if f == nil {
			t.Fatalf("%s is missing", longName(i))
		}
		defer f.Close()
		if err := withFD(f, func(fd int) error {
			flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0)
			if fd < 1024 || flags&unix.FD_CLOEXEC == 0 {
				t.Errorf("%s has descriptor %d with flags %x", f.Name(), fd, flags)
			}
			return err
		}); err != nil {
			t.Fatal(err)
		}
		again, err := os.Open("/dev/null") // like net.FileConn, takes the lowest free descriptor
		if err != nil {
			t.Fatal(err)
		}
		defer again.Close()
	}
	if _, err := k.ForwardingProblems(datapath.Egress{}); err != nil {
		t.Error(err)
	}
}

// The names of as many descriptors as the unit allows fit into one environment variable.
func TestStoredNamesFit(t *testing.T) {
	const maxArgLen = 128 << 10 // MAX_ARG_STRLEN
	unit, err := os.ReadFile("../../../deploy/systemd/heddle.service")
	if err != nil {
		t.Fatal(err)
	}
	m := regexp.MustCompile(`(?m)^FileDescriptorStoreMax=(\d+)$`).FindSubmatch(unit)
	if m == nil {
		t.Fatal("the unit has no FileDescriptorStoreMax")
	}
	n, _ := strconv.Atoi(string(m[1]))
	if size := len("LISTEN_FDNAMES=") + n*(len(shortName("x"))+1); size > maxArgLen {
		t.Errorf("the names of %d descriptors take %d bytes, want at most %d", n, size, maxArgLen)
	}
	if n < 4*1700 { // a network has a TCP and a UDP socket per address family
		t.Errorf("%d descriptors are too few for 1,700 networks", n)
	}
}
