package docker

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// In each script, containers have 10.9.0.2 to 10.9.0.4 at first. "-3" stops the one with 10.9.0.3,
// "+3" starts one that must get 10.9.0.3, and a duration is a pause.
func TestAddressReuse(t *testing.T) {
	for name, script := range map[string]string{
		"compose up":                     "-2 -3 -4 +2 +3 +4",
		"compose stop and start":         "-4 -3 -2 +2 +3 +4",
		"slow to stop and start":         "-2 2m -3 2m -4 +2 1h +3 +4",
		"restart above a free address":   "-2 1h -4 +4",
		"update above a free address":    "-2 1h -3 -4 +3 +4 +2",
		"stopped for a day":              "-2 1h -3 24h +3",
		"a job runs in the meantime":     "-2 -3 1h +2 -2 1h +2 +3",
		"daemon restart":                 "-2 1h -4 -3 daemon +3 +4 +2",
		"daemon restart with stale list": "-3 +3 daemon -2 +2 +5",
		"engine crash":                   "-2 engine -4 +4",
		"released twice":                 "-3 -3 +3 +5",
		"refused start":                  "-2 1h -4 refused +4",
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { runReuseScript(t, "+2 +3 +4 "+script) })
		})
	}
}

func runReuseScript(t *testing.T, script string) {
	const request = `{"PoolID":"a1/10.9.0.0/24"}`
	n, d := driverWithNetwork(t)
	for i, step := range strings.Fields(script) {
		addr := "10.9.0." + step[1:]
		switch {
		case step[0] == '+':
			if _, reply := post(t, d, "IpamDriver.RequestAddress", request); !strings.Contains(reply, addr+"/") {
				t.Fatalf("step %d of %q: got %s, want %s", i+1, script, reply, addr)
			}
		case step[0] == '-':
			post(t, d, "IpamDriver.ReleaseAddress", `{"PoolID":"a1/10.9.0.0/24","Address":"`+addr+`"}`)
		case step == "daemon":
			d = newDriver(t, n)
		case step == "engine":
			post(t, d, "Plugin.Activate", "")
		case step == "refused":
			n.reuseErr = overlay.Errorf(overlay.Denied, "the node is paused")
			if _, reply := post(t, d, "IpamDriver.RequestAddress", request); !strings.Contains(reply, "paused") {
				t.Fatalf("got %s, want the node's error", reply)
			}
			n.reuseErr = nil
		default:
			pause, err := time.ParseDuration(step)
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(pause)
		}
	}
}
