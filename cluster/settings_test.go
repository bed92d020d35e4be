package cluster

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

func TestMulticastRateSurvivesToggling(t *testing.T) {
	a, _ := newCluster(t)
	if err := a.do("POST", "/v1/networks", spec("blue"), nil); err != nil {
		t.Fatal(err)
	}
	on, off := new(true), new(false)
	for i, step := range []struct {
		update overlay.MulticastUpdate
		want   int
	}{
		{overlay.MulticastUpdate{Enable: on, Rate: 50}, 50},
		{overlay.MulticastUpdate{Enable: off}, 0},
		{overlay.MulticastUpdate{Enable: off}, 0},
		{overlay.MulticastUpdate{Enable: on}, 50},
		{overlay.MulticastUpdate{Enable: off}, 0},
		{overlay.MulticastUpdate{Enable: on, Rate: 70}, 70},
		{overlay.MulticastUpdate{Enable: on}, 70},
	} {
		var row overlay.NetworkRow
		err := a.do("PATCH", "/v1/networks/blue", overlay.NetworkUpdate{Multicast: step.update}, &row)
		if err != nil || row.MulticastRate != step.want || row.Multicast && len(row.Labels) > 0 {
			t.Fatalf("step %d: rate %d, labels %v, %v; want rate %d", i, row.MulticastRate, row.Labels, err, step.want)
		}
	}
}

// serviceSettings lists the settings of a service's row: how to set one to its nth value, and how
// to read it.
var serviceSettings = []struct {
	flag string
	set  func(u *overlay.ServiceUpdate, n int)
	get  func(overlay.ServiceRow) any
}{
	{"--allow-from", func(u *overlay.ServiceUpdate, n int) {
		u.Policy.AllowFrom = []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("10.%d.0.0/16", n))}[:min(n, 1)]
	}, func(r overlay.ServiceRow) any { return r.Policy.AllowFrom }},
	{"--hide-client", func(u *overlay.ServiceUpdate, n int) { u.Policy.HideClient = new(n == 1) }, func(r overlay.ServiceRow) any { return r.Policy.HideClient }},
	{"--proxy-protocol", func(u *overlay.ServiceUpdate, n int) { u.Policy.ProxyProtocol = new(n == 1) }, func(r overlay.ServiceRow) any { return r.Policy.ProxyProtocol }},
	{"--affinity", func(u *overlay.ServiceUpdate, n int) {
		u.Policy.Affinity = &[]overlay.Affinity{"", overlay.AffinityClient, ""}[n]
	}, func(r overlay.ServiceRow) any { return r.Policy.Affinity }},
	{"--prefer", func(u *overlay.ServiceUpdate, n int) {
		u.Policy.Prefer = &[]overlay.Prefer{"", overlay.PreferLocal, ""}[n]
	}, func(r overlay.ServiceRow) any { return r.Policy.Prefer }},
	{"--close-after", func(u *overlay.ServiceUpdate, n int) { u.Policy.CloseAfter = new(time.Duration(n%2) * time.Minute) }, func(r overlay.ServiceRow) any { return r.Policy.CloseAfter }},
	{"--slow-start", func(u *overlay.ServiceUpdate, n int) { u.Policy.SlowStart = new(time.Duration(n%2) * time.Second) }, func(r overlay.ServiceRow) any { return r.Policy.SlowStart }},
	{"--weight", func(u *overlay.ServiceUpdate, n int) { u.Policy.Weights = map[string]float64{"w": float64(n + 1)} }, func(r overlay.ServiceRow) any { return r.Policy.Weights["w"] }},
	{"--label", func(u *overlay.ServiceUpdate, n int) { u.Labels = map[string]string{"k": fmt.Sprint(n)} }, func(r overlay.ServiceRow) any { return r.Labels["k"] }},
	{"--selector", func(u *overlay.ServiceUpdate, n int) { u.Selector = map[string]string{"k": fmt.Sprint(n)} }, func(r overlay.ServiceRow) any { return r.Selector["k"] }},
	{"--health", func(u *overlay.ServiceUpdate, n int) {
		u.Health = &overlay.Health{Kind: overlay.HealthTCP, Port: uint16(80 + n), Interval: time.Second, Timeout: time.Second, Rise: 1, Fall: 1}
	}, func(r overlay.ServiceRow) any { return r.Health.Port }},
}

func TestServiceSettingsCoverThePolicy(t *testing.T) {
	var u overlay.ServiceUpdate
	for _, s := range serviceSettings {
		s.set(&u, 1)
	}
	for field, value := range reflect.ValueOf(u.Policy).Fields() {
		if value.IsZero() {
			t.Errorf("serviceSettings lacks %s; add it there and to missingSettings", field.Name)
		}
	}
}

// In any sequence of updates, a published port keeps its allowlist, a setting that is lost with a
// network is named in a warning, and a refused update changes nothing.
func TestServiceUpdatesLoseNothing(t *testing.T) {
	a, _ := newCluster(t)
	networks := []overlay.NetworkID{"blue", "green", "red"}
	for _, n := range networks {
		if err := a.do("POST", "/v1/networks", spec(string(n)), nil); err != nil {
			t.Fatal(err)
		}
	}
	list := func() (rows []overlay.ServiceRow) {
		if err := a.do("GET", "/v1/services", nil, &rows); err != nil {
			t.Fatal(err)
		}
		return rows
	}
	if err := a.do("POST", "/v1/services", web("blue"), nil); err != nil {
		t.Fatal(err)
	}

	r, moves := rand.New(rand.NewPCG(1, 2)), 0
	for step := range 600 {
		before := list()
		u, given := randomServiceUpdate(r, networks, before)
		var reply overlay.ServiceRow
		err := a.do("PATCH", "/v1/services/"+string(before[r.IntN(len(before))].ID), u, &reply)
		after := list()

		if err != nil {
			if !reflect.DeepEqual(before, after) {
				t.Fatalf("step %d: %+v failed (%v), but changed\n%+v\nto\n%+v", step, u, err, before, after)
			}
			continue
		}
		moves += len(u.DropNetworks)
		if err := errors.Join(checkAllowlists(before, after, u), checkSettings(before, reply, u, given)); err != nil {
			t.Fatalf("step %d: %v\nupdate %+v\nbefore %+v\nafter %+v\nwarnings %q", step, err, u, before, after, reply.Warnings)
		}
	}
	if moves < 30 {
		t.Errorf("only %d updates removed a network", moves)
	}
}

// randomServiceUpdate returns an update, and the flag of the setting that it changes, if any.
func randomServiceUpdate(r *rand.Rand, networks []overlay.NetworkID, rows []overlay.ServiceRow) (u overlay.ServiceUpdate, flag string) {
	if r.IntN(3) > 0 {
		s := serviceSettings[r.IntN(len(serviceSettings))*r.IntN(2)]
		s.set(&u, r.IntN(3))
		flag = s.flag
	}
	for _, n := range networks {
		isIn := slices.ContainsFunc(rows, func(s overlay.ServiceRow) bool { return s.Network == string(n) })
		switch {
		case isIn && r.IntN(5) == 0:
			u.DropNetworks = append(u.DropNetworks, n)
		case !isIn && r.IntN(3) == 0:
			u.Networks = append(u.Networks, n)
		}
	}
	switch port := uint16(8000 + r.IntN(2)); r.IntN(12) {
	case 0:
		u.Publish = []overlay.Publish{{Proto: "tcp", Port: port, Target: 80, Mode: overlay.PublishIngress}}
	case 1:
		u.DropPublish = []overlay.ProtoPort{{Proto: "tcp", Port: port}}
	}
	return u, flag
}

func checkAllowlists(before, after []overlay.ServiceRow, u overlay.ServiceUpdate) error {
	lists := map[uint16][]netip.Prefix{}
	for _, row := range after {
		for _, p := range row.Publish {
			lists[p.Port] = row.Policy.AllowFrom
		}
	}
	for _, row := range before {
		for _, p := range row.Publish {
			list, published := lists[p.Port]
			switch {
			case len(u.DropPublish) > 0 && u.DropPublish[0].Port == p.Port:
			case !published:
				return fmt.Errorf("port %d is no longer published", p.Port)
			case u.Policy.AllowFrom != nil && slices.Equal(list, u.Policy.AllowFrom):
			case len(row.Policy.AllowFrom) > 0 && !slices.Equal(list, row.Policy.AllowFrom):
				return fmt.Errorf("the allowlist of port %d changed from %v to %v", p.Port, row.Policy.AllowFrom, list)
			}
		}
	}
	return nil
}

// checkSettings checks that the row in the reply has the given setting, and those of the rows that
// were dropped.
func checkSettings(before []overlay.ServiceRow, reply overlay.ServiceRow, u overlay.ServiceUpdate, given string) error {
	spec := overlay.ServiceSpec{Policy: u.Policy.Apply(overlay.Policy{})}
	if u.Health != nil {
		spec.Health = *u.Health
	}
	requested := overlay.ServiceRow{Policy: spec.Policy, Health: spec.Health, Labels: u.Labels, Selector: u.Selector}

	for _, s := range serviceSettings {
		got := fmt.Sprint(s.get(reply))
		if s.flag == given {
			if want := fmt.Sprint(s.get(requested)); got != want {
				return fmt.Errorf("%s is %s instead of the requested %s", s.flag, got, want)
			}
			continue
		}
		warned := strings.Contains(strings.Join(reply.Warnings, "\n"), s.flag)
		for _, row := range before {
			had := s.get(row)
			if slices.Contains(u.DropNetworks, overlay.NetworkID(row.Network)) && !reflect.ValueOf(had).IsZero() && fmt.Sprint(had) != got && !warned {
				return fmt.Errorf("%s %v of network %s was lost without a warning", s.flag, had, row.Network)
			}
		}
	}
	return nil
}
