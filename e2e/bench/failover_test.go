//go:build linux

package main

import (
	"os"
	"reflect"
	"strings"
	"testing"
	"time"
)

func TestOutageEndsWithTheLastAffectedRequest(t *testing.T) {
	fault := time.Now()
	s := serviceClient{finished: []attempt{
		{port: 1, began: fault.Add(-time.Minute), took: requestTimeout, err: os.ErrDeadlineExceeded},
		{port: 2, began: fault.Add(-time.Millisecond), took: requestTimeout, err: os.ErrDeadlineExceeded},
		{port: 3, began: fault.Add(3 * time.Second), took: time.Second},
		{port: 4, began: fault.Add(4 * time.Second), took: time.Millisecond},
	}}
	want := outage{lasted: 3 * time.Second, failed: 1, ports: []uint16{2, 3}}
	if got := s.outageSince(fault); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestFailoverRowsAmendThePage(t *testing.T) {
	b := bench{step: "failover"}
	b.addOutages(failoverFault{name: "fault"}, [][]outage{{
		{client: "plain, by " + byVirtualIP, lasted: time.Second, failed: 30},
		{client: "plain, by " + byName},
		{client: "plain, by " + byPort, lasted: outageLimit + 1, failed: 700},
	}})
	got := report{conditions{Version: "v2"}, b.results}.amend("Measured at v1 on Linux.\n| `cni` | kept |\n| `failover` | old |\n")

	for _, want := range []string{
		"Measured at v1 on Linux.\n",
		"| `cni` | kept |\n",
		"--:|\n| `failover` | (measured at v2) fault, plain | 1.00 s (1.00), 30 failed | 0 s (0), 0 failed | no recovery within 20 s in 1 of 1 runs, 700 failed | 1 |\n\n",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is missing from\n%s", want, got)
		}
	}
}
