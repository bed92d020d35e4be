package dns

import (
	"hash/maphash"
	"net/netip"
	"slices"
	"strings"
	"sync"

	msg "github.com/miekg/dns"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/observed"
)

const (
	maxNames     = 64 // of one client
	maxNameAddrs = 16
	maxRepeats   = 32   // a name's credit, of which it loses half in each period without queries
	sieveSize    = 4096 // questions that a client with too many names has asked
)

// lookupLog counts the address queries of each workload. Queries of different workloads share only a read lock.
type lookupLog struct {
	mu      sync.RWMutex
	clients map[datapath.NS]*clientLookups
}

// clientLookups are the names of one workload. Once it has maxNames, a new one replaces only a name that
// was asked less often.
type clientLookups struct {
	mu    sync.Mutex
	asker *zone.Client // of the latest query since the last take; it may have gone
	names map[string]*nameLookups
	sieve *[sieveSize]sieveEntry // nil unless names have been turned away
}

type nameLookups struct {
	observed.Lookups
	// doubtful are the failures that a successful lookup may include: of a step in a search, or for IPv6.
	doubtful int
	question uint64 // the hash of the first; one lookup may ask several
	repeats  int    // of that question
	wasLocal bool   // heddle or the engine has answered it, so it is kept while there is room
}

type sieveEntry struct{ tag, repeats uint16 }

// lookup is a query for an address, with its reply.
type lookup struct {
	client     *zone.Client
	name       string
	question   uint64
	reply      []byte
	isDoubtful bool
	isDenied   bool
	isLocal    bool
}

var questionSeed = maphash.MakeSeed()

// countLookup records the reply to a query, if it tells whether a workload can resolve a name.
func (s *Server) countLookup(client *zone.Client, q *query, reply []byte) {
	if client.Host || client.Namespace.IsVM() || client.Endpoints[0].Device || len(reply) < headerSize {
		return
	}
	code := rcodeOf(reply)
	isEmpty := code == msg.RcodeSuccess && recordCount(reply, answerSection) == 0
	awaitsRecords := code == msg.RcodeServerFailure && !q.isForwarded
	if isEmpty || awaitsRecords {
		return
	}
	name, isLookup := q.hostName(client)
	if !isLookup {
		return
	}

	question := q.Question[0]
	s.counts.lookups.add(client.Namespace, lookup{
		client:     client,
		name:       name,
		question:   maphash.String(questionSeed, question.Name) + uint64(question.Qtype),
		reply:      reply,
		isDoubtful: question.Qtype == msg.TypeAAAA || len(question.Name) > len(name)+len("."),
		isDenied:   q.isDenied,
		isLocal:    !q.isForwarded,
	})
}

func (l *lookupLog) add(ns datapath.NS, one lookup) {
	l.mu.RLock()
	c := l.clients[ns]
	if c != nil {
		c.add(one)
	}
	l.mu.RUnlock()
	if c != nil {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if l.clients == nil {
		l.clients = map[datapath.NS]*clientLookups{}
	}
	if l.clients[ns] == nil {
		l.clients[ns] = &clientLookups{names: map[string]*nameLookups{}}
	}
	l.clients[ns].add(one)
}

func (c *clientLookups) add(one lookup) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.asker = one.client
	n := c.names[one.name]
	if n == nil {
		repeats, hasRoom := c.makeRoom(one.question)
		if !hasRoom {
			return
		}
		n = &nameLookups{question: one.question, repeats: repeats}
		n.Name = one.name
		c.names[one.name] = n
	} else if n.question == one.question {
		n.repeats = min(n.repeats+1, maxRepeats)
	}
	n.add(one)
}

// makeRoom reports whether a new name may be added, and how often its question was repeated meanwhile.
func (c *clientLookups) makeRoom(question uint64) (repeats int, hasRoom bool) {
	if len(c.names) < maxNames {
		return 0, true
	}
	if c.sieve == nil {
		c.sieve = new([sieveSize]sieveEntry)
	}

	seen, tag := &c.sieve[question%sieveSize], uint16(question>>48)
	if seen.tag != tag {
		*seen = sieveEntry{tag: tag}
		return 0, false
	}
	seen.repeats = min(seen.repeats+1, maxRepeats)

	var rarest *nameLookups
	for _, n := range c.names {
		if rarest == nil || n.repeats < rarest.repeats {
			rarest = n
		}
	}
	if rarest.repeats >= int(seen.repeats) {
		return 0, false
	}
	delete(c.names, rarest.Name)
	return int(seen.repeats), true
}

func (n *nameLookups) add(one lookup) {
	code := rcodeOf(one.reply)
	if code != msg.RcodeSuccess {
		n.Failed++
		n.IsDenied = n.IsDenied || one.isDenied
		n.IsUnanswered = n.IsUnanswered || code != msg.RcodeNameError
		if one.isDoubtful {
			n.doubtful++
		}
		return
	}

	hasAddr := false
	for addr := range answerAddrs(one.reply) {
		hasAddr = true
		if !slices.Contains(n.Addrs, addr) {
			n.remember(addr)
		}
	}
	if hasAddr {
		n.Answered++
		n.wasLocal = one.isLocal
	}
}

func (n *nameLookups) remember(addr netip.Addr) {
	if len(n.Addrs) == maxNameAddrs {
		n.Addrs = slices.Delete(n.Addrs, 0, 1)
	}
	n.Addrs = append(n.Addrs, addr)
}

// wasLocal reports whether a client's last successful lookup of a name has found a workload or a service.
func (l *lookupLog) wasLocal(ns datapath.NS, name string) bool {
	l.mu.RLock()
	defer l.mu.RUnlock()
	c := l.clients[ns]
	if c == nil {
		return false
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	return c.names[name] != nil && c.names[name].wasLocal
}

// TakeLookups returns each workload's address queries since the last call, sorted by name. It forgets the
// workloads that the table lacks.
func (c *Counts) TakeLookups(t *zone.Table) map[*zone.Client][]observed.Lookups {
	all := c.lookups.take(t)
	for client, names := range all {
		slices.SortFunc(names, func(a, b observed.Lookups) int { return strings.Compare(a.Name, b.Name) })
		all[client] = withoutSearchSteps(names, c.searchDomains())
	}
	return all
}

func (l *lookupLog) take(t *zone.Table) map[*zone.Client][]observed.Lookups {
	l.mu.Lock()
	defer l.mu.Unlock()

	all := map[*zone.Client][]observed.Lookups{}
	for ns, client := range l.clients {
		if names := client.take(); len(names) > 0 {
			all[client.asker] = names
		}
		client.asker = nil // it keeps its table alive
		if len(client.names) == 0 || t.ClientIn(ns) == nil {
			delete(l.clients, ns)
		}
	}
	return all
}

// take returns the counts and resets them. Names keep their places while they are repeated.
func (c *clientLookups) take() (all []observed.Lookups) {
	isCrowded := len(c.names) > maxNames/2
	for name, n := range c.names {
		isIdle := n.Answered+n.Failed == 0
		if n.Answered > 0 {
			n.Failed -= n.doubtful
		}
		if n.Failed == 0 {
			n.IsDenied, n.IsUnanswered = false, false
		}
		if !isIdle {
			all = append(all, n.Lookups)
		}

		if n.repeats == 0 && (isIdle && !n.wasLocal || isCrowded) {
			delete(c.names, name)
		} else if isIdle {
			n.repeats /= 2
		}
		n.Lookups, n.doubtful = observed.Lookups{Name: name}, 0
	}
	return all
}

// withoutSearchSteps removes the names that failed only on the way to an answer for the same name with
// another search domain, or with none.
func withoutSearchSteps(all []observed.Lookups, search []string) []observed.Lookups {
	isFound := map[string]bool{}
	for _, l := range all {
		if l.Answered > 0 {
			isFound[withoutSearchDomain(l.Name, search)] = true
		}
	}
	return slices.DeleteFunc(all, func(l observed.Lookups) bool {
		return l.Answered == 0 && isFound[withoutSearchDomain(l.Name, search)]
	})
}

// withoutSearchDomain removes the longest search domain in which a name ends.
func withoutSearchDomain(name string, search []string) string {
	shortest := name
	for _, domain := range search {
		if short, ok := strings.CutSuffix(name, "."+canonical(domain)); ok && len(short) < len(shortest) {
			shortest = short
		}
	}
	return shortest
}
