package zone

import (
	"fmt"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

func TestCorrections(t *testing.T) {
	const local, remote, vip = "10.1.0.3", "10.1.0.9", "10.1.0.200"
	withVIP := overlay.ServiceSpec{Name: "db", Mode: overlay.ModeVIP, VIPs: ips(vip)}
	standby := []services.Backend{backend("pg", local, false), backend("far", remote, true)}
	for name, tt := range map[string]struct {
		spec     overlay.ServiceSpec
		backends []services.Backend
		want     string // in place of local; "" for no correction
	}{
		"healthy":           {spec: withVIP, backends: []services.Backend{backend("pg", local, true)}},
		"unrelated service": {spec: overlay.ServiceSpec{Name: "store"}, backends: standby},
		"virtual IP":        {spec: withVIP, backends: standby, want: vip},
		"not a backend":     {spec: withVIP, want: vip},
		"remote primary":    {spec: overlay.ServiceSpec{Name: "DB"}, backends: standby, want: remote},
		"alias":             {spec: overlay.ServiceSpec{Name: "store", Aliases: []string{"db"}}, backends: standby, want: remote},
	} {
		t.Run(name, func(t *testing.T) {
			app, pg := localEndpoint("01", blue, "app", "10.1.0.2"), localEndpoint("02", blue, "pg", local)
			pg.Aliases, pg.ManagedNS = []string{"Db"}, ""
			n := network(blue, "blue", "10.1.0.0/24")
			n.Services = []*services.Service{{Service: overlay.Service{ServiceSpec: tt.spec}, Backends: tt.backends}}
			table := new(Table).Next(Input{Self: self, Networks: []Network{n}, Local: []Endpoint{app, pg}})

			want := "[]"
			if tt.want != "" {
				want = fmt.Sprintf("[{db map[%s:%s] false} {db.blue map[%[1]s:%[2]s] false}]", local, tt.want)
			}
			if got := fmt.Sprint(table.ClientIn(app.Namespace).Corrections()); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		})
	}
}
