package kernel

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// packetCounters reads /proc/net/dev in heddle's namespaces. Idle nodes do that too, so each file stays
// open for as long as its namespace does. Unlike netlink, it does not wait for the kernel's RTNL lock.
type packetCounters struct {
	mu    sync.Mutex
	files map[datapath.NS]*counterFile
	text  []byte // reused
}

type counterFile struct {
	of *namespace
	fd int // -1 until needed
}

// add makes a namespace readable until remove is called, which must happen before it is closed.
func (c *packetCounters) add(ns datapath.NS, n *namespace) (remove func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f := &counterFile{of: n, fd: -1}
	c.files[ns] = f

	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.files, ns)
		if f.fd >= 0 {
			_ = unix.Close(f.fd)
		}
	}
}

// ReceivedPackets returns how many packets each link of one of heddle's namespaces has received, by name.
// It returns none for any other namespace, and is safe for concurrent use.
func (c *packetCounters) ReceivedPackets(ns datapath.NS) (map[string]uint64, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.files[ns]
	if f == nil {
		return nil, nil
	}

	var err error
	if c.text, err = f.read(c.text[:0]); err != nil {
		return nil, fmt.Errorf("failed to read the link counters of namespace %s: %w", ns, err)
	}
	return parseReceivedPackets(c.text), nil
}

func (f *counterFile) read(text []byte) ([]byte, error) {
	if f.fd < 0 {
		err := netns.Visit(f.of.File, func() (err error) {
			f.fd, err = unix.Open("/proc/thread-self/net/dev", unix.O_RDONLY|unix.O_CLOEXEC, 0)
			return err
		})
		if err != nil {
			return text, err
		}
	}

	for {
		text = slices.Grow(text, 4<<10)
		n, err := unix.Pread(f.fd, text[len(text):cap(text)], int64(len(text)))
		if err != nil || n == 0 {
			return text, err
		}
		text = text[:len(text)+n]
	}
}

// parseReceivedPackets reads lines of the form "name: bytes packets ...".
func parseReceivedPackets(text []byte) map[string]uint64 {
	space := []byte(" ")
	packets := make(map[string]uint64, bytes.Count(text, []byte(":")))
	for line := range bytes.Lines(text) {
		name, values, _ := bytes.Cut(line, []byte(":"))
		_, values, _ = bytes.Cut(bytes.TrimLeft(values, " "), space)
		value, _, _ := bytes.Cut(bytes.TrimLeft(values, " "), space)
		if len(value) > 0 {
			packets[string(bytes.TrimLeft(name, " "))], _ = strconv.ParseUint(string(value), 10, 64)
		}
	}
	return packets
}
