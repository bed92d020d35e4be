package dns

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	msg "github.com/miekg/dns"
)

const (
	resolvConf = "/etc/resolv.conf"
	maxServers = 3 // resolv.conf(5), MAXNS

	attemptTimeout = 1500 * time.Millisecond // for one server; stub resolvers wait five seconds
	forwardTimeout = 4500 * time.Millisecond // for all servers together
	confCacheTime  = 10 * time.Millisecond   // how long resolv.conf is cached
	maxReply       = 4096                    // largest UDP reply, in bytes
)

// Servers is an Upstream for the resolvers in the host's resolv.conf(5). They are queried from the
// process's own network namespace.
type Servers struct {
	file string
	port uint16

	mu     sync.Mutex
	loaded time.Time
	text   string // contents of the file
	conf   conf   // parsed from text

	changed bool // since the last probe
	probed  time.Time
	tokens  map[string]netip.AddrPort // the server that each probe name was sent to
	loops   map[netip.AddrPort]bool   // servers that forward back to heddle
}

// NewServers returns the host's resolvers. The file is read on demand, and changes to it take
// effect automatically.
func NewServers() *Servers { return &Servers{file: resolvConf, port: 53} }

// load returns the current configuration, rereading the file if the cache has expired.
func (s *Servers) load() conf {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.loaded) < confCacheTime {
		return s.conf
	}
	s.loaded = time.Now()
	b, err := os.ReadFile(s.file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) ||
		string(b) == s.text && s.conf.servers != nil {
		return s.conf
	}
	host, _ := os.Hostname()
	s.text, s.conf = string(b), parse(string(b), s.port, host)
	s.changed, s.loops = true, map[netip.AddrPort]bool{}
	return s.conf
}

// Search returns the host's search domains.
func (s *Servers) Search() []string { return s.load().search }

// CheckResult is the result of checking one server. Err is nil if workloads can use it.
type CheckResult struct {
	Addr netip.Addr
	Err  error
}

// Check checks that each server responds; any reply counts. It returns nil if the host has no
// configured server and runs none on localhost.
func (s *Servers) Check(ctx context.Context) []CheckResult {
	raw, _ := new(msg.Msg).SetQuestion(".", msg.TypeNS).Pack()
	current := s.load()
	servers := current.servers
	all := make([]CheckResult, len(servers))
	var wg sync.WaitGroup
	for i, at := range servers {
		wg.Go(func() {
			_, err := exchange(ctx, dialTo, at, raw)
			if all[i] = (CheckResult{at.Addr(), err}); err == nil && !slices.Contains(s.usable(), at) {
				all[i].Err = errLoop
			}
		})
	}
	wg.Wait()
	if current.implicit && all[0].Err != nil {
		return nil
	}
	return all
}

var errLoop = errors.New("forwarding loop: the server forwards queries back to heddle")

// conf is a parsed resolv.conf(5).
type conf struct {
	servers  []netip.AddrPort
	implicit bool // no server is configured, so localhost is used
	search   []string
}

// parse parses a resolv.conf(5) whose servers listen on port. The defaults are those of the C
// library: the server is localhost, and the search domain comes from the host name.
func parse(text string, port uint16, host string) (c conf) {
	parsed, _ := msg.ClientConfigFromReader(strings.NewReader(text))
	for _, server := range parsed.Servers {
		if ip, err := netip.ParseAddr(server); err == nil && len(c.servers) < maxServers {
			c.servers = append(c.servers, netip.AddrPortFrom(ip, port))
		}
	}
	if c.implicit = len(c.servers) == 0; c.implicit {
		c.servers = []netip.AddrPort{
			netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), port),
		}
	}
	if _, domain, ok := strings.Cut(host, "."); ok && len(parsed.Search) == 0 {
		parsed.Search = []string{domain}
	}
	for _, domain := range parsed.Search {
		if domain = strings.TrimSuffix(domain, "."); domain != "" { // skip the root domain
			c.search = append(c.search, domain)
		}
	}
	return c
}

var errNoServer = errors.New("every name server in " + resolvConf + " forwards queries back to heddle")

// Forward implements Upstream. It tries the servers in order until one gives a usable reply.
func (s *Servers) Forward(ctx context.Context, raw []byte, q *msg.Msg) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, forwardTimeout)
	defer cancel()
	list := s.usable()
	if len(list) == 0 {
		return nil, errNoServer
	}
	if len(list) == 1 {
		list = append(list, list[0]) // retry, in case a packet is lost
	}
	var last []byte
	var errs error
	for _, at := range list {
		b, err := exchange(ctx, dialTo, at, raw)
		if err != nil {
			errs = errors.Join(errs, fmt.Errorf("failed to query %s: %w", at, err))
			continue
		}
		binary.BigEndian.PutUint16(b, q.Id)
		switch b[3] & 0xf {
		case msg.RcodeServerFailure, msg.RcodeRefused, msg.RcodeNotImplemented:
			last = b
		default:
			return b, nil
		}
	}
	if last != nil {
		return last, nil
	}
	return nil, errs
}

// Dial connects to a server. The network is "udp" or "tcp".
type Dial func(ctx context.Context, network string, at netip.AddrPort) (net.Conn, error)

func dialTo(ctx context.Context, network string, at netip.AddrPort) (net.Conn, error) {
	var d net.Dialer
	return d.DialContext(ctx, network, at.String())
}

// exchange sends a query over UDP, and again over TCP if the reply is truncated. It uses a random
// ID, so the caller must restore the ID in the reply.
func exchange(ctx context.Context, dial Dial, at netip.AddrPort, raw []byte) ([]byte, error) {
	raw = bytes.Clone(raw)
	if _, err := rand.Read(raw[:2]); err != nil {
		return nil, err
	}
	b, err := withConn(ctx, dial, "udp", at, func(c net.Conn) ([]byte, error) {
		if _, err := c.Write(raw); err != nil {
			return nil, err
		}
		buf := make([]byte, maxReply)
		for {
			n, err := c.Read(buf)
			if err != nil {
				return nil, err
			}
			if isReplyTo(buf[:n], raw) {
				if n == len(buf) {
					buf[2] |= 0x02 // set TC: the reply may not have fit
				}
				return buf[:n], nil
			}
		}
	})
	if err != nil || b[2]&0x02 == 0 {
		return b, err
	}
	full, err := withConn(ctx, dial, "tcp", at, func(c net.Conn) ([]byte, error) {
		if _, err := c.Write(
			append(binary.BigEndian.AppendUint16(nil, uint16(len(raw))), raw...),
		); err != nil {
			return nil, err
		}
		var length [2]byte
		if _, err := io.ReadFull(c, length[:]); err != nil {
			return nil, err
		}
		b := make([]byte, binary.BigEndian.Uint16(length[:]))
		if _, err := io.ReadFull(c, b); err != nil {
			return nil, err
		}
		if !isReplyTo(b, raw) {
			return nil, errors.New("the reply does not match the query")
		}
		return b, nil
	})
	if err != nil {
		return b, nil // a truncated reply is better than none
	}
	return full, nil
}

func withConn(
	ctx context.Context, dial Dial, network string, at netip.AddrPort,
	do func(net.Conn) ([]byte, error),
) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	c, err := dial(ctx, network, at)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	b, err := do(c)
	if err != nil && ctx.Err() != nil {
		err = ctx.Err() // the reason that the connection was closed
	}
	return b, err
}

// isReplyTo reports whether b is a reply with the same ID and question as the query raw.
func isReplyTo(b, raw []byte) bool {
	if len(b) < headerSize || b[2]&0x80 == 0 || !bytes.Equal(b[:2], raw[:2]) {
		return false
	}
	if isHeaderOnly(b) {
		return true
	}
	end := headerSize
	for end < len(raw) && raw[end] != 0 { // the name in a parsed query is not compressed
		end += int(raw[end]) + 1
	}
	end += 1 + 4 // root label, type and class
	return end <= len(raw) && end <= len(b) && bytes.EqualFold(b[headerSize:end], raw[headerSize:end])
}

// isHeaderOnly reports whether b is an error reply without a question section. Servers send these
// if they cannot parse a query or refuse it.
func isHeaderOnly(b []byte) bool {
	code := b[3] & 0xf
	return binary.BigEndian.Uint16(b[4:]) == 0 && code != msg.RcodeSuccess &&
		code != msg.RcodeNameError
}
