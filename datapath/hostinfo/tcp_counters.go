package hostinfo

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// procBuffers holds buffers for the text of files in /proc/net.
var procBuffers = sync.Pool{New: func() any { return new([]byte) }}

// TCPCounters returns the totals of a namespace.
func (h *Host) TCPCounters(ns datapath.NS) (datapath.TCPCounters, error) {
	buffer := procBuffers.Get().(*[]byte)
	defer procBuffers.Put(buffer)

	text := (*buffer)[:0]
	err := h.resolver.Visit(ns, func() (err error) {
		for _, name := range []string{"snmp", "netstat", "snmp6"} {
			text, err = appendProcNet(text, name)
			if lacksIPv6 := name == "snmp6" && errors.Is(err, unix.ENOENT); err != nil && !lacksIPv6 {
				return fmt.Errorf("failed to read /proc/net/%s in namespace %s: %w", name, ns, err)
			}
		}
		return nil
	})
	*buffer = text
	if err != nil {
		return datapath.TCPCounters{}, err
	}
	return parseTCPCounters(text), nil
}

// appendProcNet appends a file in /proc/net of the calling thread's namespace. It takes half the system
// calls of os.ReadFile.
func appendProcNet(text []byte, name string) ([]byte, error) {
	fd, err := unix.Open("/proc/thread-self/net/"+name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return text, err
	}
	defer unix.Close(fd)

	for {
		text = slices.Grow(text, 8<<10)
		n, err := unix.Read(fd, text[len(text):cap(text)])
		if err != nil || n == 0 {
			return text, err
		}
		text = text[:len(text)+n]
	}
}

// parseTCPCounters reads the concatenated files snmp, netstat and snmp6.
func parseTCPCounters(text []byte) (c datapath.TCPCounters) {
	ip, icmp, tcp, extended := findRow(text, "Ip:"), findRow(text, "Icmp:"), findRow(text, "Tcp:"), findRow(text, "TcpExt:")
	c = datapath.TCPCounters{
		Opened:      tcp.value("ActiveOpens"),
		Accepted:    tcp.value("PassiveOpens"),
		Established: tcp.value("CurrEstab"),
		Received:    tcp.value("InSegs"),
		Timeouts:    extended.value("TCPTimeouts"),
		Aborts:      extended.value("TCPAbortOnData"),
		SentData:    extended.value("TCPOrigDataSent"),
	}
	c.Failures = c.Timeouts + tcp.value("AttemptFails") + c.Aborts +
		ip.value("OutNoRoutes") + icmp.value("InDestUnreachs") +
		valueOfLine(text, "Ip6OutNoRoutes") + valueOfLine(text, "Icmp6InDestUnreachs")
	return c
}

// counterRow is a line of names, and the following line of their values.
type counterRow struct{ names, values []byte }

func findRow(text []byte, label string) (r counterRow) {
	_, text, _ = bytes.Cut(text, []byte(label))
	r.names, text, _ = bytes.Cut(text, []byte("\n"+label))
	r.values, _, _ = bytes.Cut(text, []byte("\n"))
	return r
}

// value returns 0 for a counter that the kernel lacks.
func (r counterRow) value(name string) uint64 {
	space := []byte(" ")
	at := bytes.Index(r.names, []byte(" "+name+" "))
	if at < 0 && bytes.HasSuffix(r.names, []byte(" "+name)) {
		at = len(r.names) - len(name) - 1
	}
	if at < 0 {
		return 0
	}

	values := r.values
	for range bytes.Count(r.names[:at+1], space) {
		_, values, _ = bytes.Cut(values, space)
	}
	value, _, _ := bytes.Cut(values, space)
	return parseCounter(value)
}

// valueOfLine returns the counter on a line of the form "name value", or 0.
func valueOfLine(text []byte, name string) uint64 {
	_, text, _ = bytes.Cut(text, []byte("\n"+name))
	value, _, _ := bytes.Cut(text, []byte("\n"))
	return parseCounter(bytes.TrimSpace(value))
}

func parseCounter(digits []byte) uint64 {
	n, _ := strconv.ParseUint(string(digits), 10, 64)
	return n
}
