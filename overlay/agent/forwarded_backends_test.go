package agent

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/immutable"
	"github.com/heddle-net/heddle/overlay/services"
)

// serviceClaim returns the claim of the other node's endpoint with a number, which is named wNUMBER.
func serviceClaim(number byte, service string) *overlay.Claim {
	name := fmt.Sprintf("w%d", number)
	return &overlay.Claim{Record: overlay.Record{
		Network: blue, Owner: other, Endpoint: overlay.EndpointID(fmt.Sprintf("%032x", number)),
		Workload: name, Names: []string{name}, Service: service,
		MAC: overlay.MAC{2, 0, 0, 0, 1, number}, IPs: []netip.Addr{netip.AddrFrom4([4]byte{10, 20, 0, number})},
	}}
}

func TestBackendFilterEqualsAFullPass(t *testing.T) {
	names := rapid.SampledFrom([]string{"shop", "db", ""})
	rapid.Check(t, func(t *rapid.T) {
		var filter backendFilter
		var in services.Input
		claims := map[byte]*overlay.Claim{}
		number := rapid.ByteRange(1, 8)
		t.Repeat(map[string]func(*rapid.T){
			"set": func(t *rapid.T) {
				n := number.Draw(t, "endpoint")
				claims[n] = serviceClaim(n, names.Draw(t, "service"))
			},
			"delete": func(t *rapid.T) { delete(claims, number.Draw(t, "endpoint")) },
			"change the service": func(t *rapid.T) {
				name := rapid.SampledFrom([]string{"shop", "db"}).Draw(t, "name")
				in.Services = []overlay.Service{{ServiceSpec: overlay.ServiceSpec{Name: name}}}
				in.Index = services.NewIndex(in.Services)
			},
			"filter": func(t *rapid.T) {
				all := slices.SortedFunc(maps.Values(claims), overlay.CompareClaims)
				want := slices.DeleteFunc(slices.Clone(all), func(c *overlay.Claim) bool {
					return len(in.Services) == 0 || !in.Services[0].Selects(&c.Record)
				})
				if got := filter.next(in, all); !slices.Equal(got, want) {
					t.Fatalf("got %v, want %v", got, want)
				}
			},
		})
	})
}

func TestIngressNodePlansOnlyBackends(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.claims = []*overlay.Claim{serviceClaim(101, "shop"), serviceClaim(102, "")}
		a, stop := start(t, env)
		defer stop()
		check := func(when string, want ...byte) {
			t.Helper()
			synctest.Wait()
			_ = a.do(t.Context(), func(st *state) { st.replan() })

			var got []byte
			env.set(func() {
				for _, entry := range env.config.FDB {
					if entry.VTEP.IsValid() && entry.MAC[0] == 2 {
						got = append(got, entry.MAC[5])
					}
				}
			})
			if slices.Sort(got); !slices.Equal(got, want) {
				t.Errorf("%s: FDB entries for endpoints %v, want %v", when, got, want)
			}

			reply, err := a.Resolve(t.Context(), overlay.ResolveRequest{Network: "blue", Name: "w102"})
			if err != nil || len(reply.Addrs) != 1 {
				t.Errorf("%s: w102 resolves to %v, %v", when, reply.Addrs, err)
			}
		}

		env.setIngress(true)
		check("without a workload", 101)

		attach(t, a, "web")
		check("with a workload", 101, 102)

		if err := detach(t.Context(), a, "web", "blue"); err != nil {
			t.Fatal(err)
		}
		check("just after the detach", 101, 102)
		time.Sleep(lingerTime)
		check("later", 101)
	})
}

// The metrics of a node that only forwards also cover the services that it does not plan.
func TestIngressNodeCountsAllBackends(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.claims = []*overlay.Claim{serviceClaim(101, "shop"), serviceClaim(102, "db")}
		a, stop := start(t, env)
		defer stop()
		env.setIngress(true)
		synctest.Wait()

		env.set(func() {
			next := *env.cluster
			next.Revision++
			next.Services = immutable.Of(map[overlay.ServiceID]overlay.Service{
				"s1": next.Services.At("s1"),
				"s2": {ID: "s2", Network: blue, ServiceSpec: overlay.ServiceSpec{Name: "db"}},
			})
			env.cluster = &next
		})
		env.clusterCh <- struct{}{}
		synctest.Wait()

		counts, err := a.Counts(t.Context())
		if err != nil || len(counts) != 1 {
			t.Fatalf("got %d networks, %v", len(counts), err)
		}
		got := map[string]int{}
		for _, s := range counts[0].Services {
			got[s.Name] = len(s.Backends)
		}
		if want := map[string]int{"shop": 1, "db": 1}; !maps.Equal(got, want) {
			t.Errorf("backends: %v, want %v", got, want)
		}
	})
}
