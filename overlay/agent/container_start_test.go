package agent

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/services/health"
)

func (env *fakeEnv) PublishToParticipants(
	ctx context.Context, id overlay.NetworkID, r []overlay.Signed, lease overlay.Signed, except []overlay.NodeID,
) ([]overlay.NodeID, error) {
	env.set(func() { env.excepted = except })
	return env.Publish(ctx, id, r, lease)
}

// attachBesidePeer attaches a container to a network whose only other participant is peerID(0).
func attachBesidePeer(t *testing.T, env *fakeEnv, a *Agent, containerHealth string) (overlay.EndpointID, func() zone.Endpoint) {
	t.Helper()
	if _, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "idle", Network: "blue", Netns: "/idle"}); err != nil {
		t.Fatal(err)
	}
	env.setSite(site{Peers: [sitePeers]sitePeer{{}, {Removed: true}, {Excluded: true}}})
	env.clusterCh <- struct{}{}
	synctest.Wait()

	reply, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "w1", Network: "blue", Netns: "/w1", ContainerHealth: containerHealth})
	if err != nil {
		t.Fatal(err)
	}
	return reply.Endpoint.ID, func() (e zone.Endpoint) {
		synctest.Wait()
		env.set(func() { e = env.table.Client(blue, reply.Endpoint.IPv4.Addr()).Endpoints[0] })
		return e
	}
}

func TestStartAwaitsOnlyReachablePeers(t *testing.T) {
	for name, c := range map[string]struct {
		health    string
		silent    []overlay.NodeID
		suspended map[overlay.NodeID]time.Time
		want      bool
	}{
		"reachable peer":           {health: health.ContainerUnknown, want: true},
		"silent manager":           {health: health.ContainerUnknown, silent: []overlay.NodeID{other}, want: true},
		"silent during the attach": {health: health.ContainerUnknown, silent: []overlay.NodeID{peerID(0)}},
		"suspended":                {health: health.ContainerUnknown, suspended: map[overlay.NodeID]time.Time{peerID(0): {}}},
		"no engine":                {},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				env := newFakeEnv()
				env.grantSize, env.addrLimit = 64, 64 // the fake's next grant would drop the peer's lease
				env.unacked, env.suspended = c.silent, c.suspended
				a, stop := start(t, env)
				defer stop()

				id, entry := attachBesidePeer(t, env, a, c.health)
				if got := entry().AwaitsPeers; got != c.want {
					t.Errorf("AwaitsPeers is %v, want %v", got, c.want)
				}

				_ = a.SetContainerHealth(t.Context(), map[overlay.EndpointID]string{id: ""})
				if e := entry(); e.Start != nil || e.AwaitsPeers {
					t.Error("the start has not ended with the report")
				}
				if !slices.Equal(env.excepted, c.silent) {
					t.Errorf("the report was published without waiting for %v, want %v", env.excepted, c.silent)
				}
			})
		})
	}
}

func TestStartEndsWithTheLastAcknowledgment(t *testing.T) {
	const roundTrip = 300 * time.Millisecond
	for name, c := range map[string]struct {
		labels      map[string]string
		reportDelay time.Duration // after the names
		want        time.Duration
	}{
		"prompt report":     {reportDelay: roundTrip / 3, want: roundTrip/3 + roundTrip},
		"late report":       {reportDelay: 2 * roundTrip, want: 3 * roundTrip},
		"lifecycle ignored": {labels: map[string]string{health.LabelLifecycle: "false"}, reportDelay: roundTrip / 3, want: roundTrip},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				env := newFakeEnv()
				env.grantSize, env.addrLimit = 64, 64 // the fake's next grant would drop the peer's lease
				env.ackDelay = roundTrip
				a, stop := start(t, env)
				defer stop()
				id, entry := attachBesidePeer(t, env, a, health.ContainerUnknown)

				begin := time.Now()
				names := map[overlay.EndpointID]overlay.Described{id: {Aliases: []string{"db"}, Labels: c.labels}}
				if err := a.Describe(t.Context(), overlay.Description{Name: "w1", Endpoints: names}); err != nil {
					t.Fatal(err)
				}
				time.AfterFunc(c.reportDelay, func() { _ = a.SetContainerHealth(t.Context(), map[overlay.EndpointID]string{id: ""}) })

				deadline := entry().Start.Deadline(begin)
				for e := entry(); e.AwaitsPeers; e = entry() {
					if got := e.Start.Deadline(time.Now()); !got.Equal(deadline) || got.Sub(begin) != 700*time.Millisecond {
						t.Errorf("the hold ends after %v, want 700ms", got.Sub(begin))
					}
					<-e.Start.NextTable()
				}
				if took := time.Since(begin); took != c.want {
					t.Errorf("the start ended after %v, want %v", took, c.want)
				}
			})
		})
	}
}
