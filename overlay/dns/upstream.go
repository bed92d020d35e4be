package dns

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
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

	forwardTimeout = 4500 * time.Millisecond // for all servers together
	confCacheTime  = 10 * time.Millisecond   // how long resolv.conf is cached
)

// Servers is an Upstream for the resolvers in the host's resolv.conf(5). They are queried from the
// process's own network namespace.
type Servers struct {
	file string
	port uint16

	mu       sync.Mutex
	lastLoad time.Time
	text     string       // contents of the file
	conf     resolvConfig // parsed from text

	changed      bool // since the last probe
	lastProbe    time.Time
	probeTargets map[string]netip.AddrPort // the server that each probe name was sent to
	loops        map[netip.AddrPort]bool   // servers that forward back to heddle
}

// NewServers returns the host's resolvers. The file is read on demand, and changes to it take
// effect automatically.
func NewServers() *Servers { return &Servers{file: resolvConf, port: 53} }

// load returns the current configuration, rereading the file if the cache has expired.
func (s *Servers) load() resolvConfig {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.lastLoad) < confCacheTime {
		return s.conf
	}

	s.lastLoad = time.Now()
	b, err := os.ReadFile(s.file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return s.conf
	}
	if isParsed := s.conf.servers != nil; isParsed && string(b) == s.text {
		return s.conf
	}

	hostname, _ := os.Hostname()
	s.text = string(b)
	s.conf = parseResolvConf(s.text, s.port, hostname)
	s.changed = true
	s.loops = map[netip.AddrPort]bool{}
	return s.conf
}

// Search returns the host's search domains.
func (s *Servers) Search() []string { return s.load().search }

// Addrs returns the addresses of the host's resolvers.
func (s *Servers) Addrs() (all []netip.Addr) {
	for _, server := range s.load().servers {
		all = append(all, server.Addr())
	}
	return all
}

// AreConfigured reports whether the host's resolv.conf names a server.
func (s *Servers) AreConfigured() bool { return !s.load().implicit }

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

	results := make([]CheckResult, len(current.servers))
	var wg sync.WaitGroup
	for i, server := range current.servers {
		wg.Go(func() {
			_, err := exchange(ctx, dialFromHost, server, raw)
			if err == nil && !slices.Contains(s.usable(), server) {
				err = errLoop
			}
			results[i] = CheckResult{Addr: server.Addr(), Err: err}
		})
	}
	wg.Wait()

	if current.implicit && results[0].Err != nil {
		return nil
	}
	return results
}

var errLoop = errors.New("forwarding loop: the server forwards queries back to heddle")

// resolvConfig is a parsed resolv.conf(5).
type resolvConfig struct {
	servers  []netip.AddrPort
	implicit bool // no server is configured, so localhost is used
	search   []string
}

// parseResolvConf parses a resolv.conf(5) whose servers listen on port. The defaults are those of the C
// library: the server is localhost, and the search domain comes from the host name.
func parseResolvConf(text string, port uint16, hostname string) (c resolvConfig) {
	parsed, _ := msg.ClientConfigFromReader(strings.NewReader(text))
	for _, server := range parsed.Servers {
		if ip, err := netip.ParseAddr(server); err == nil && len(c.servers) < maxServers {
			c.servers = append(c.servers, netip.AddrPortFrom(ip, port))
		}
	}
	if len(c.servers) == 0 {
		localhost := netip.AddrFrom4([4]byte{127, 0, 0, 1})
		c.servers = []netip.AddrPort{netip.AddrPortFrom(localhost, port)}
		c.implicit = true
	}

	if _, domain, ok := strings.Cut(hostname, "."); ok && len(parsed.Search) == 0 {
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
	servers := s.usable()
	if len(servers) == 0 {
		return nil, errNoServer
	}
	return forwardInOrder(ctx, dialFromHost, servers, raw, q)
}

func forwardInOrder(ctx context.Context, dial Dial, servers []netip.AddrPort, raw []byte, q *msg.Msg) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, forwardTimeout)
	defer cancel()

	var lastFailure []byte
	var errs error
	for i, server := range servers {
		timeout := attemptTimeout
		if i == len(servers)-1 {
			timeout = lastServerTimeout
		}
		reply, err := exchangeWithin(ctx, timeout, dial, server, raw)
		if err != nil {
			errs = errors.Join(errs, fmt.Errorf("failed to query %s: %w", server, err))
			continue
		}

		binary.BigEndian.PutUint16(reply, q.Id)
		switch rcodeOf(reply) {
		case msg.RcodeServerFailure, msg.RcodeRefused, msg.RcodeNotImplemented:
			lastFailure = reply
		default:
			return reply, nil
		}
	}

	if lastFailure != nil {
		return lastFailure, nil
	}
	return nil, errs
}
