package linear

import (
	"strings"
	"testing"
	"time"
)

// at returns a call that starts at second begin and lasts one second.
func at(begin int, do Op, id string, a Outcome, got string, has ...string) Call {
	from := time.Duration(begin) * time.Second
	return Call{Op: do, Name: "network blue", ID: id, Outcome: a, ResultID: got, Resources: has, Begin: from, End: from + time.Second}
}

func TestVerify(t *testing.T) {
	for _, c := range []struct {
		what  string
		calls []Call
		want  string // "" means that the history is valid
	}{
		{"created, found, removed, recreated", []Call{
			at(0, Create, "", Done, "a", "vni 1"), at(2, Inspect, "", Done, "a"), at(4, Remove, "a", Done, ""),
			at(6, Inspect, "", Done, ""), at(8, Create, "", Done, "b", "vni 1"), at(10, Create, "", Refused, ""),
		}, ""},
		{"an acknowledged write is lost", []Call{at(0, Create, "", Done, "a"), at(2, Inspect, "", Done, "")}, "not linearizable"},
		{"a stale read", []Call{
			at(0, Create, "", Done, "a"), at(2, Remove, "a", Done, ""), at(4, Inspect, "", Done, "a"),
		}, "came back"},
		{"a stale read that sees nothing", []Call{
			at(0, Create, "", Done, "a"), at(2, Inspect, "", Done, "a"), at(4, Inspect, "", Done, ""),
		}, "not linearizable"},
		{"two objects have the same name", []Call{at(0, Create, "", Done, "a"), at(2, Create, "", Done, "b")}, "not linearizable"},
		{"a removal is undone", []Call{
			at(0, Create, "", Done, "a"), at(2, Remove, "a", Done, ""), at(4, Create, "", Refused, ""),
		}, "not linearizable"},
		{"a VNI is given twice", []Call{
			at(0, Create, "", Done, "a", "vni 1"), {Op: Create, Name: "network red", Outcome: Done, ResultID: "b", Resources: []string{"vni 1"}, End: time.Second},
		}, "vni 1 was given to a and to b"},
		{"an address is given twice", []Call{at(0, Lease, "", Done, "n1", "10.0.0.1"), at(2, Lease, "", Done, "n2", "10.0.0.1")}, "10.0.0.1 was given"},
		{"an unanswered call takes effect", []Call{at(0, Create, "", Unknown, ""), at(2, Inspect, "", Done, "a")}, ""},
		{"an unanswered call takes effect late", []Call{
			at(0, Create, "", Unknown, ""), at(2, Inspect, "", Done, ""), at(4, Inspect, "", Done, "a"),
		}, ""},
		{"an unanswered call never takes effect", []Call{at(0, Create, "", Unknown, ""), at(2, Create, "", Done, "b")}, ""},
		{"an unanswered call takes effect twice", []Call{
			at(0, Create, "x", Unknown, ""), at(2, Inspect, "", Done, "x"), at(4, Remove, "x", Done, ""), at(6, Create, "", Refused, ""),
		}, "not linearizable"},
	} {
		var h History
		for _, call := range c.calls {
			h.Add(call)
		}
		if err := h.Verify(); (err == nil) != (c.want == "") || (err != nil && !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: %v, want %q", c.what, err, c.want)
		}
	}
}
