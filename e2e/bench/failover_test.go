//go:build linux

package main

import (
	"os"
	"reflect"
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

func TestFailoverRow(t *testing.T) {
	b := bench{step: "failover"}
	b.addOutages(failoverFault{name: "fault"}, [][]outage{{
		{client: "plain, by " + byVirtualIP, lasted: time.Second, failed: 30},
		{client: "plain, by " + byName},
		{client: "plain, by " + byPort, lasted: outageLimit + 1, failed: 700},
	}})
	r := report{Results: b.results}
	first, _ := r.find(recoveryFrom("fault", "plain"))

	want := "| `failover` | fault, plain | 1.00 s (1.00), 30 failed | 0 s (0), 0 failed | no recovery within 20 s in 1 of 1 runs, 700 failed | 1 |\n"
	if got := r.pathsRow(first, nil); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}
