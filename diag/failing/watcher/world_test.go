//go:build linux

package watcher

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/diag/failing"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/observed"
	"github.com/heddle-net/heddle/overlay/problem"
)

// world simulates the workloads of one node and network, a second at a time.
type world struct {
	t *testing.T

	mu        sync.Mutex
	workloads map[string]*workload
	labels    map[string]string // of the network
	requiring []overlay.Network // other networks
	faults    map[string]fault  // by name, or name:port
	table     *zone.Table
	serial    int
	driver    string
	outside   map[string]netip.Addr
	lookups   map[*zone.Client][]observed.Lookups
	former    map[string]bool
	saved     []byte
	saveErr   error
	saveTime  time.Duration
	readTime  time.Duration // of the port counters
	costs     costs

	watcher *Watcher
	stop    func()
	worst   map[string]problem.Severity // that was ever reported, by destination
}

type costs struct{ counters, listings, sampledSeconds, explanations, saves, samplers, mostSamplers int }

// fault makes the attempts to reach a destination fail.
type fault struct {
	outcome datapath.Outcome
	cause   problem.Cause
}

var (
	refused      = fault{datapath.Refused, problem.CauseNotListening}
	denied       = fault{datapath.Unanswered, problem.CauseDenied}
	deniedLookup = fault{datapath.Unresolved, problem.CauseDenied}
	starved      = fault{datapath.Slow, problem.CauseLimited}
	slow         = fault{datapath.Slow, problem.CauseUnknown}
	noRoute      = fault{datapath.Unreachable, problem.CauseNoRoute}
	deadOutside  = fault{datapath.Unanswered, problem.CauseOutside}
)

type workload struct {
	zone.Endpoint
	act      func(second int) []string // returns the destinations that it connects to, as in "db:5432"
	totals   datapath.TCPCounters
	sockets  []datapath.TCPSocket
	sent     uint64
	resets   bool                 // its successful connections
	isHasty  bool                 // it gives up before a counter moves
	attempts *[]datapath.Attempts // nil without a sampler
}

func newWorld(t *testing.T) *world {
	w := &world{
		t: t, workloads: map[string]*workload{}, faults: map[string]fault{}, outside: map[string]netip.Addr{},
		lookups: map[*zone.Client][]observed.Lookups{}, worst: map[string]problem.Severity{},
	}
	w.publish()
	w.start()
	t.Cleanup(func() { w.stop() })
	time.Sleep(time.Second / 2) // between the rounds
	w.pass(failing.Interval)
	return w
}

func (w *world) start() {
	w.watcher = New(Config{
		Kernel: w, Store: w, Log: slog.New(slog.NewTextHandler(crashLog{w.t}, nil)),
		Table:     func() *zone.Table { return locked(w, func() *zone.Table { return w.table }) },
		Endpoints: func(context.Context) ([]overlay.Endpoint, error) { return nil, nil },
		Requiring: func() []overlay.Network { return locked(w, func() []overlay.Network { return w.requiring }) },
		NodeName:  func(overlay.NodeID) string { return "n1" },

		SentPackets: w.sentPackets, TakeLookups: w.takeLookups, Explain: w.explain,
		TakeRefusals:   func() map[datapath.NS][]datapath.Attempts { return nil },
		SetFormerNames: func(names map[string]bool) { locked(w, func() bool { w.former = names; return true }) },
		DeniedClients:  func(time.Time) map[string]int { return nil },
	})
	ctx, cancel := context.WithCancel(w.t.Context())
	done := make(chan error)
	go func() { done <- w.watcher.Run(ctx) }()
	w.stop = func() { cancel(); <-done }
}

// crashLog fails the test for a panic that the watcher has survived, except the one that explain causes.
type crashLog struct{ t *testing.T }

func (l crashLog) Write(line []byte) (int, error) {
	if text := string(line); strings.Contains(text, "crashed") && !strings.Contains(text, " err=bug ") {
		l.t.Error(text)
	}
	return len(line), nil
}

func locked[T any](w *world, f func() T) T {
	w.mu.Lock()
	defer w.mu.Unlock()
	return f()
}

// change runs f while the watcher waits.
func (w *world) change(f func()) {
	synctest.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
}

// add starts or replaces a workload. labels are keys and values in turn.
func (w *world) add(name string, act func(int) []string, labels ...string) {
	w.change(func() {
		w.serial++
		e := zone.Endpoint{
			ID: overlay.EndpointID(fmt.Sprint(name, w.serial)), Network: "id", Workload: name, Published: true, Labels: map[string]string{},
			IPs:       []netip.Addr{netip.AddrFrom4([4]byte{10, 0, byte(1 + w.serial>>8), byte(w.serial)})},
			Namespace: datapath.NS{Path: fmt.Sprint("/ns/", w.serial)},
		}
		for pair := range slices.Chunk(labels, 2) {
			e.Labels[pair[0]] = pair[1]
		}
		w.workloads[name] = &workload{Endpoint: e, act: act}
		w.publish()
	})
}

func (w *world) remove(name string) {
	w.change(func() {
		delete(w.workloads, name)
		w.publish()
	})
}

func (w *world) label(key, value string) {
	w.change(func() {
		w.labels = maps.Collect(maps.All(w.labels))
		w.labels[key] = value
		w.publish()
	})
}

func (w *world) fail(destination string, f fault) { w.change(func() { w.faults[destination] = f }) }
func (w *world) repair()                          { w.change(func() { clear(w.faults) }) }

func (w *world) publish() {
	network := overlay.Network{ID: "id"}
	network.Name, network.Driver, network.Labels = "shop", cmp.Or(w.driver, overlay.DriverOverlay), w.labels
	network.Subnets = []overlay.Subnet{{Prefix: netip.MustParsePrefix("10.0.0.0/16"), Gateway: netip.MustParseAddr("10.0.0.1")}}
	in := zone.Input{Self: "self", Networks: []zone.Network{{Network: network}}}
	for _, wl := range w.workloads {
		in.Local = append(in.Local, wl.Endpoint)
	}
	w.table = w.table.Next(in)
}

// every returns a habit of connecting to the destinations once in a number of seconds.
func every(seconds int, destinations ...string) func(int) []string {
	return func(second int) []string {
		if second%seconds != 0 {
			return nil
		}
		return destinations
	}
}

// pass lets time pass, and notes what is reported meanwhile.
func (w *world) pass(d time.Duration) {
	for range int(d.Seconds()) {
		w.change(w.step)
		time.Sleep(time.Second)
		synctest.Wait()
		for name, severity := range w.reported() {
			if order := []problem.Severity{"", problem.Advice, problem.Warning, problem.Outage}; slices.Index(order, severity) > slices.Index(order, w.worst[name]) {
				w.worst[name] = severity
			}
		}
	}
}

func (w *world) reported() map[string]problem.Severity {
	all := map[string]problem.Severity{}
	for _, p := range w.watcher.Report().Problems {
		for _, f := range p.Failures() {
			all[f.Destination] = p.Severity
		}
	}
	return all
}

func (w *world) step() {
	w.costs.sampledSeconds += w.costs.samplers
	for _, wl := range w.workloads {
		if wl.act == nil {
			continue
		}
		for _, to := range wl.act(int(time.Now().Unix())) {
			w.connect(wl, to)
		}
	}
}

// connect resolves a name unless it is an address, and makes an attempt. Port 0 only resolves.
func (w *world) connect(wl *workload, destination string) {
	name, portText, _ := strings.Cut(destination, ":")
	port, err := strconv.ParseUint(portText, 10, 16)
	if err != nil {
		w.t.Errorf("%s: %v", destination, err)
	}
	f := cmp.Or(w.faults[destination], w.faults[name])
	wl.sent++

	addr, err := netip.ParseAddr(name)
	if err != nil {
		addr = w.resolve(wl, name, f)
	}
	if !addr.IsValid() || port == 0 {
		return
	}
	if strings.HasPrefix(addr.String(), "10.0.") && w.table.Client("id", addr) == nil {
		f = fault{datapath.Unanswered, problem.CauseNoHolder}
	}

	wl.totals.Opened++
	wl.totals.Received++
	if f.outcome == "" && wl.resets {
		wl.totals.Failures++
		wl.totals.Aborts++
	}
	if f.outcome != "" && !wl.isHasty {
		wl.totals.Failures++
	}
	if wl.attempts != nil {
		*wl.attempts = append(*wl.attempts, datapath.Attempts{To: netip.AddrPortFrom(addr, uint16(port)), Outcome: cmp.Or(f.outcome, datapath.Connected), Count: 1})
	}
}

func (w *world) resolve(wl *workload, name string, f fault) (addr netip.Addr) {
	switch holder := w.workloads[name]; {
	case f.outcome == datapath.Unresolved:
	case holder != nil:
		addr = holder.IPs[0]
	case strings.HasSuffix(name, ".example"):
		n := len(w.outside)
		addr = cmp.Or(w.outside[name], netip.AddrFrom4([4]byte{198, 18, byte(n >> 8), byte(n)}))
		w.outside[name] = addr
	}

	c := w.table.ClientIn(wl.Namespace)
	i := slices.IndexFunc(w.lookups[c], func(l observed.Lookups) bool { return l.Name == name })
	if i < 0 {
		i, w.lookups[c] = len(w.lookups[c]), append(w.lookups[c], observed.Lookups{Name: name})
	}
	if l := &w.lookups[c][i]; addr.IsValid() {
		l.Answered, l.Addrs = l.Answered+1, []netip.Addr{addr}
	} else {
		l.Failed, l.IsDenied = l.Failed+1, f == deniedLookup
	}
	return addr
}

func (w *world) explain(_ context.Context, q failing.Question) failing.Explanation {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.costs.explanations++; q.Name == "bug" {
		panic(q.Name)
	}
	if !slices.ContainsFunc(slices.Collect(maps.Values(w.workloads)), func(wl *workload) bool { return wl.ID == q.Client }) {
		return failing.Explanation{Cause: problem.CauseUnknown, Reason: "not checked"}
	}

	f := cmp.Or(w.faults[fmt.Sprint(q.Name, ":", q.To.Port())], w.faults[q.Name])
	isOutside := strings.Contains(q.Name, ".") && !strings.HasPrefix(q.Name, "10.0.")
	if q.Outcome == datapath.Unresolved && !q.IsDenied && q.Last.Workload == "" {
		return failing.Explanation{Cause: problem.CauseOutside, Reason: "the name does not resolve"}
	}
	if f == (fault{}) && !isOutside && w.workloads[q.Name] == nil {
		return failing.Explanation{Cause: problem.CauseNoHolder, Reason: fmt.Sprintf("it last ran as %s on %s", q.Last.Workload, q.Last.Node), Remedy: cmp.Or(q.Spare.Workload, "start it")}
	}
	return failing.Explanation{Cause: cmp.Or(f.cause, problem.CauseUnknown), Reason: fmt.Sprint("cause ", f.cause)}
}

func (w *world) sentPackets([]overlay.Endpoint) map[overlay.EndpointID]uint64 {
	time.Sleep(locked(w, func() time.Duration { return w.readTime }))
	w.mu.Lock()
	defer w.mu.Unlock()
	sent := map[overlay.EndpointID]uint64{}
	for _, wl := range w.workloads {
		sent[wl.ID] = wl.sent
	}
	return sent
}

func (w *world) takeLookups() map[*zone.Client][]observed.Lookups {
	w.mu.Lock()
	defer w.mu.Unlock()
	taken := w.lookups
	w.lookups = map[*zone.Client][]observed.Lookups{}
	return taken
}

// in returns the workload in a namespace, or an idle one if that has gone.
func (w *world) in(ns datapath.NS) *workload {
	if c := w.table.ClientIn(ns); c != nil {
		return w.workloads[c.Endpoints[0].Workload]
	}
	return &workload{attempts: new([]datapath.Attempts)}
}

func (w *world) TCPCounters(ns datapath.NS) (datapath.TCPCounters, error) {
	return locked(w, func() datapath.TCPCounters { w.costs.counters++; return w.in(ns).totals }), nil
}

func (w *world) TCPSockets(ns datapath.NS) ([]datapath.TCPSocket, error) {
	return locked(w, func() []datapath.TCPSocket { w.costs.listings++; return slices.Clone(w.in(ns).sockets) }), nil
}

func (w *world) SampleAttempts(ns datapath.NS) (hostinfo.AttemptSampler, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.costs.samplers++
	w.costs.mostSamplers = max(w.costs.mostSamplers, w.costs.samplers)
	w.in(ns).attempts = new([]datapath.Attempts)
	return fakeSampler{w, w.in(ns)}, nil
}

type fakeSampler struct {
	w  *world
	of *workload
}

func (s fakeSampler) Drain() (all []datapath.Attempts, _ error) {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	all, *s.of.attempts = *s.of.attempts, nil
	return all, nil
}

func (s fakeSampler) Close() error {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	s.w.costs.samplers--
	s.of.attempts = nil
	return nil
}

func (w *world) SaveDestinations(all any) (err error) {
	time.Sleep(locked(w, func() time.Duration { return w.saveTime }))
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.costs.saves++; w.saveErr != nil {
		return w.saveErr
	}
	w.saved, err = json.Marshal(all)
	return err
}

func (w *world) LoadDestinations(into any) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.saved == nil {
		return nil
	}
	return json.Unmarshal(w.saved, into)
}
