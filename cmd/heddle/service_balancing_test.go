package main

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/overlay"
)

func TestPolicyFlags(t *testing.T) {
	for line, want := range map[string]string{
		"--prefer none --slow-start 0":                   `{"prefer":"","slowStart":0}`,
		"--weight a=0.5,b=1 --hide-client":               `{"weights":{"a":0.5,"b":1},"hideClient":true}`,
		"--allow-from any":                               `{"allowFrom":[]}`,
		"--allow-from 192.0.2.1,2001:db8::/32":           `["192.0.2.1/32","2001:db8::/32"]`,
		"--prefer near":                                  "use local, zone or none",
		"--affinity cookie":                              "use client or none",
		"--affinity client --slow-start 5s":              "cannot use --affinity with",
		"--weight 3":                                     "such as web1=3",
		"--weight a=0":                                   "between 0.01 and 100",
		"--weight a=NaN":                                 "between 0.01 and 100",
		"--weight a;b=2":                                 "workload",
		"--close-after 30s":                              `{"closeAfter":30000000000}`,
		"--close-after 0":                                `{"closeAfter":0}`,
		"--close-after 4s":                               "between 5s and 24h",
		"--close-after 25h":                              "between 5s and 24h",
		"--slow-start 30":                                "such as 30s",
		"--slow-start -1s":                               "between 1s and 1h",
		"--allow-from=":                                  "expected an address or subnet",
		"--allow-from 192.0.2.1/24":                      "use 192.0.2.0/24 or 192.0.2.1",
		"--allow-from ::ffff:192.0.2.1":                  "use a subnet such as",
		"--allow-from any,192.0.2.1":                     "cannot combine",
		"--allow-from ::1" + strings.Repeat(",::1", 256): "use at most 256",
	} {
		got, err := func() ([]byte, error) {
			var f balancingFlags
			fs := pflag.NewFlagSet("", pflag.ContinueOnError)
			f.add(fs)
			if err := fs.Parse(strings.Fields(line)); err != nil {
				return nil, err
			}
			u, err := f.update()
			if err != nil {
				return nil, err
			}
			b, _ := json.Marshal(u)
			return b, overlay.ServiceUpdate{Policy: u}.Validate()
		}()
		if err != nil {
			got = []byte(err.Error())
		}
		if !strings.Contains(string(got), want) {
			t.Errorf("%.60s: %s; want %s", line, got, want)
		}
	}
}
