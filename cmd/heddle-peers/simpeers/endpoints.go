package simpeers

import (
	"context"
	"crypto/rand"
	"fmt"
	mathrand "math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/gossip"
	"github.com/heddle-net/heddle/overlay"
)

// leaseRefSize is the length of the signature prefix by which a short push refers to its lease.
const leaseRefSize = 12

// Endpoint is a simulated endpoint, as a daemon's kernel should have it.
type Endpoint struct {
	MAC  string // starts with 02:51:4d
	IPs  []netip.Addr
	VTEP netip.Addr
}

// Endpoints returns the endpoints that are attached.
func (s *Peers) Endpoints() (attached []Endpoint) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.all {
		for _, c := range p.claims {
			if !c.Record.Deleted {
				attached = append(attached, Endpoint{MAC: c.Record.MAC.String(), IPs: c.Record.IPs, VTEP: p.at.Addr()})
			}
		}
	}
	return attached
}

// Attach describes new endpoints.
type Attach struct {
	Count   int
	Service string
	Tags    []string
}

// Attach spreads new endpoints evenly over the peers, and sends them to the daemons in bulk. The peers
// must all be in one network.
func (s *Peers) Attach(ctx context.Context, a Attach) error {
	all := s.snapshot()
	if len(all) == 0 {
		return errNoPeers
	}

	part, size := gossip.Part{Network: all[0].network}, 0
	for i, p := range all {
		batch, err := s.attachOn(p, (a.Count+i)/len(all), overlay.Record{Service: a.Service, Tags: a.Tags})
		if err != nil {
			return err
		}
		if len(batch.Records) > 0 {
			part.Batches, size = append(part.Batches, batch), size+wireSize(batch)
		}
		if size < maxRecordBytes && i < len(all)-1 {
			continue
		}

		for _, d := range s.daemons(part.Network) {
			if err := p.sendStream(ctx, d, gossip.Frame{Kind: gossip.KindPush, Networks: []gossip.Part{part}}); err != nil {
				return err
			}
		}
		part.Batches, size = nil, 0
	}
	return nil
}

// attachOn adds endpoints to a peer, and returns their records.
func (s *Peers) attachOn(p *peer, count int, template overlay.Record) (gossip.Batch, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := p.number
	for range count {
		if _, err := s.attach(p, template); err != nil {
			return gossip.Batch{}, err
		}
	}
	return p.batchAfter(before), nil
}

// attach publishes a new endpoint of a peer. The caller must hold mu.
func (s *Peers) attach(p *peer, r overlay.Record) (overlay.Claim, error) {
	for family, free := range p.free {
		if len(free) > 0 {
			r.IPs, p.free[family] = append(r.IPs, free[0]), free[1:]
		}
	}
	if len(r.IPs) == 0 {
		return overlay.Claim{}, fmt.Errorf("the lease of the peer at %s is full; join with more addresses", p.at.Addr())
	}

	var id [16]byte
	rand.Read(id[:])
	s.attached++
	r.Endpoint, r.Lease = overlay.NewID[overlay.EndpointID](id), p.lease.Digest()
	r.MAC = overlay.MAC{0x02, 0x51, 0x4d, byte(s.attached >> 16), byte(s.attached >> 8), byte(s.attached)}
	r.Workload = fmt.Sprintf("w-%x", id[:6])
	r.Names = []string{r.Workload}
	return s.publish(p, r)
}

// detach publishes the tombstone of a peer's endpoint. The caller must hold mu.
func (s *Peers) detach(p *peer, r overlay.Record) (overlay.Claim, error) {
	for _, ip := range r.IPs {
		p.release(ip)
	}
	p.claims = slices.DeleteFunc(p.claims, func(c overlay.Claim) bool { return c.Record.Endpoint == r.Endpoint })
	return s.publish(p, overlay.Record{Endpoint: r.Endpoint, Deleted: true})
}

func (p *peer) release(ip netip.Addr) {
	family := 0
	if ip.Is6() {
		family = 1
	}
	p.free[family] = append(p.free[family], ip)
}

// publish numbers, signs and stores a peer's next record. The caller must hold mu.
func (s *Peers) publish(p *peer, r overlay.Record) (overlay.Claim, error) {
	r.V, r.Place, r.Network, r.Owner, r.Incarnation, r.Number = 1, p.Place, p.network, p.Node, 1, p.number+1
	signed, err := overlay.Sign(overlay.DomainRecord, p.Key, r)
	if err != nil {
		return overlay.Claim{}, err
	}

	c := overlay.Claim{Record: r, Signed: signed, Lease: p.lease}
	p.number, p.claims = r.Number, append(p.claims, c)
	s.records.Merge(c)
	return c, nil
}

// Churn describes a series of changes. They alternate between an attach on a random peer, and the
// detach of the oldest endpoint that Churn has attached.
type Churn struct {
	Changes  int
	Interval time.Duration // between changes, whether or not the previous one is acknowledged
	Tags     []string
}

// Churn pushes each change in a packet, and returns how long each daemon took to acknowledge each one.
// A daemon acknowledges a change once its kernel has it.
func (s *Peers) Churn(ctx context.Context, c Churn) (delays map[overlay.NodeID][]time.Duration, err error) {
	if len(s.snapshot()) == 0 {
		return nil, errNoPeers
	}

	var mu sync.Mutex
	var pushes errgroup.Group
	delays = map[overlay.NodeID][]time.Duration{}
	begin := time.Now()
	for i := 0; i < c.Changes && ctx.Err() == nil; i++ {
		time.Sleep(time.Until(begin.Add(time.Duration(i) * c.Interval)))
		p, push, err := s.nextChange(c.Tags)
		if err != nil {
			return nil, err
		}

		for _, d := range s.daemons(p.network) {
			pushes.Go(func() error {
				sent := time.Now()
				err := s.request(ctx, p, d, push)
				mu.Lock()
				defer mu.Unlock()
				delays[d.ID] = append(delays[d.ID], time.Since(sent))
				return err
			})
		}
	}
	return delays, pushes.Wait()
}

// nextChange makes the next change of Churn, and returns its owner and its short push.
func (s *Peers) nextChange(tags []string) (p *peer, push gossip.Frame, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	var c overlay.Claim
	if len(s.churned) < 2 { // one stays, so that the kernel shows whether attaches arrive
		p = s.all[mathrand.N(len(s.all))]
		c, err = s.attach(p, overlay.Record{Tags: tags})
		s.churned = append(s.churned, c.Record)
	} else {
		p = s.byID[s.churned[0].Owner]
		c, err = s.detach(p, s.churned[0])
		s.churned = s.churned[1:]
	}

	batch := gossip.Batch{
		Owner: p.Node, Leases: []overlay.Signed{{Sig: p.lease.Sig[:leaseRefSize]}},
		Records: []gossip.Record{{Signed: c.Signed}},
	}
	part := gossip.Part{Network: p.network, Batches: []gossip.Batch{batch}}
	return p, gossip.Frame{Kind: gossip.KindPush, Networks: []gossip.Part{part}}, err
}
