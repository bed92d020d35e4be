package mismatch

import (
	"net/netip"
	"reflect"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

var (
	ip   = netip.MustParseAddr
	cidr = netip.MustParsePrefix
)

func check(t *testing.T, name string, got List, want string) {
	t.Helper()
	if text := got.String(); text != want {
		t.Errorf("%s:\n got %q\nwant %q", name, text, want)
	}
}

func TestSubnets(t *testing.T) {
	have := []overlay.IPAMConfigRow{
		{Subnet: cidr("10.1.0.0/24"), Gateway: ip("10.1.0.1"), AuxiliaryAddresses: map[string]netip.Addr{"this-host-1": ip("10.1.0.7")}},
		{Subnet: cidr("fd00::/64"), Gateway: ip("fd00::1"), IPRange: cidr("fd00::/80")},
	}
	for name, tc := range map[string]struct {
		subnet overlay.Subnet
		want   string
	}{
		"same":          {overlay.Subnet{Prefix: cidr("10.1.0.0/24")}, ""},
		"other subnet":  {overlay.Subnet{Prefix: cidr("10.2.0.0/24")}, "--subnet lacks 10.2.0.0/24; --subnet also has 10.1.0.0/24"},
		"other gateway": {overlay.Subnet{Prefix: cidr("10.1.0.0/24"), Gateway: ip("10.1.0.9")}, "--gateway is 10.1.0.1, not 10.1.0.9"},
		"omitted range": {overlay.Subnet{Prefix: cidr("fd00::/64")}, "--ip-range is fd00::/80, not unset"},
		"reservation": {
			overlay.Subnet{Prefix: cidr("10.1.0.0/24"), Aux: map[string]netip.Addr{"nas": ip("10.1.0.8")}},
			"--aux-address lacks nas=10.1.0.8",
		},
	} {
		var l List
		l.subnets(have, []overlay.Subnet{tc.subnet})
		check(t, name, l, tc.want)
	}
}

func TestLabels(t *testing.T) {
	var l List
	l.labels(map[string]string{"docker.network": "1", "team": "a", "old": ""}, map[string]string{"team": "b"})
	check(t, "labels", l, "--label lacks team=b; --label also has old=, team=a")
}

func TestPublished(t *testing.T) {
	port := func(published, target, count uint16) overlay.Publish {
		return overlay.Publish{Port: published, Target: target, Count: count, Proto: "tcp", Mode: overlay.PublishIngress}
	}
	local := port(8080, 80, 0)
	local.Mode = overlay.PublishLocal

	type ports = []overlay.Publish
	for name, tc := range map[string]struct {
		have, requested ports
		want            string
	}{
		"range":         {ports{port(8080, 80, 2)}, ports{port(8081, 81, 0), port(8080, 80, 0)}, ""},
		"allocated":     {ports{port(8080, 80, 0), port(30000, 80, 0)}, ports{port(0, 80, 0), port(8080, 80, 0)}, ""},
		"not allocated": {ports{port(8080, 80, 0)}, ports{port(0, 80, 0), port(8080, 80, 0)}, "--publish lacks 0:80/tcp"},
		"additional":    {ports{port(8080, 80, 0)}, nil, "--publish also has 8080:80/tcp"},
		"mode":          {ports{local}, ports{port(8080, 80, 0)}, "--publish lacks 8080:80/tcp; --publish also has 8080:80/tcp (local)"},
	} {
		var l List
		l.published(tc.have, tc.requested)
		check(t, name, l, tc.want)
	}
}

func TestHealthDefaults(t *testing.T) {
	ports := []overlay.ServicePort{{Proto: "tcp", Port: 80, Target: 8080}}
	have := overlay.ServiceRow{Ports: ports, Health: overlay.Health{Kind: overlay.HealthTCP}}
	explicit := overlay.Health{Kind: overlay.HealthTCP, Port: 8080, Fall: 2}
	check(t, "explicit defaults", Service(have, overlay.ServiceSpec{Ports: ports, Health: explicit}), "")

	explicit.Fall = 3
	check(t, "other value", Service(have, overlay.ServiceSpec{Ports: ports, Health: explicit}), "--health-fall is 2, not 3")
	check(t, "omitted", Service(have, overlay.ServiceSpec{Ports: ports}), "--health is tcp, not unset")
}

func TestDeviceExpiry(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	tomorrow := now.Add(24 * time.Hour)
	for name, tc := range map[string]struct {
		expires  time.Time
		lifetime time.Duration
		want     string
	}{
		"permanent":     {time.Time{}, 0, ""},
		"added earlier": {tomorrow, 48 * time.Hour, ""},
		"too late":      {tomorrow, time.Hour, "it expires at 2030-01-02T00:00:00Z"},
		"not permanent": {tomorrow, 0, "it expires at 2030-01-02T00:00:00Z"},
		"never":         {time.Time{}, time.Hour, "it never expires"},
	} {
		have := overlay.Endpoint{Device: &overlay.Device{Expires: tc.expires}}
		want := overlay.AttachRequest{Device: overlay.DeviceRequest{Lifetime: tc.lifetime}}
		check(t, name, Device(have, want, now), tc.want)
	}
}

// A setting that is added to a request must also be compared.
func TestEverySettingIsCompared(t *testing.T) {
	checkFields(t, func(s overlay.NetworkSpec) List {
		return Network(overlay.NetworkRow{Scope: overlay.ScopeNode}, s)
	})
	checkFields(t, func(s overlay.ServiceSpec) List { return Service(overlay.ServiceRow{}, s) })
	checkFields(t, func(p overlay.Policy) List { return Service(overlay.ServiceRow{}, overlay.ServiceSpec{Policy: p}) })
	checkFields(t, func(f overlay.FloatingAddress) List { return FloatingIP(overlay.FloatingRow{}, f) })
	checkFields(t, func(r overlay.EgressIPRequest) List { return EgressIP(overlay.EgressIPRow{Floating: true}, r) })
}

// checkFields checks that the zero request matches, and that it differs once any field is set.
func checkFields[Request any](t *testing.T, compare func(Request) List) {
	t.Helper()
	typ := reflect.TypeFor[Request]()
	check(t, typ.Name(), compare(*new(Request)), "")

	for _, field := range reflect.VisibleFields(typ) {
		hasNoFlag := field.Name == "Name" || field.Name == "Address" || field.Name == "Owner"
		if hasNoFlag || field.Anonymous {
			continue
		}
		var r Request
		fill(reflect.ValueOf(&r).Elem().FieldByIndex(field.Index))
		if len(compare(r)) == 0 {
			t.Errorf("%s.%s is not compared", typ.Name(), field.Name)
		}
	}
}

// fill makes v differ from its zero value.
func fill(v reflect.Value) {
	switch v.Kind() {
	case reflect.Bool:
		v.SetBool(true)
	case reflect.String:
		v.SetString("x")
	case reflect.Int64:
		v.SetInt(1)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
	case reflect.Map:
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(reflect.Zero(v.Type().Key()), reflect.Zero(v.Type().Elem()))
	case reflect.Struct:
		fill(v.Field(0))
	}
}

func TestRemedy(t *testing.T) {
	type spec = overlay.NetworkSpec
	first, second := overlay.Subnet{Prefix: cidr("10.1.0.0/24")}, overlay.Subnet{Prefix: cidr("10.2.0.0/24")}
	network := func(want spec) List {
		have := overlay.NetworkRow{Scope: want.Scope()}
		have.IPAM.Config = []overlay.IPAMConfigRow{{Subnet: first.Prefix}}
		return Network(have, want)
	}
	labels := map[string]string{"team": "a"}

	for want, lists := range map[string][]List{
		"update, or remove": {
			network(spec{Labels: labels}),
			network(spec{Subnets: []overlay.Subnet{first, second}}),
			network(spec{Options: map[string]string{"multicast": "true"}}),
			Service(overlay.ServiceRow{}, overlay.ServiceSpec{Selector: labels}),
		},
		"remove": {
			network(spec{Labels: labels, Encrypted: true}),
			network(spec{Internal: true}),
			network(spec{Subnets: []overlay.Subnet{second}}),
			network(spec{Options: map[string]string{"multicast": "true", "mtu": "1400"}}),
			Service(overlay.ServiceRow{}, overlay.ServiceSpec{Mode: "dnsrr"}),
			Service(overlay.ServiceRow{}, overlay.ServiceSpec{VIPs: []netip.Addr{ip("10.1.0.9")}}),
		},
	} {
		for _, l := range lists {
			if got := l.Remedy("update", "remove"); len(l) == 0 || got != want {
				t.Errorf("%s: got %q, want %q", l, got, want)
			}
		}
	}
}
