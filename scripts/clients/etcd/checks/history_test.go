package checks

import (
	"fmt"
	"slices"
	"testing"

	. "quartet/testkit/expect"
)

// A change is the creation, update or deletion of a Kubernetes object.
type change struct {
	// kind is the type of the watch event: ADDED, MODIFIED or DELETED.
	kind, name string
	// revision is 0 for an acknowledged deletion, whose response has no resource version.
	revision int64
}

// A gap is a range of revisions (after, through] that a watcher replaced with a new list,
// because the API server rejected its resource version as too old.
type gap struct{ after, through int64 }

// A history is the ordered list of changes of one collection, as the store reports it after a test.
type history []change

// verifyWrites requires that the history contains every acknowledged write.
func (h history) verifyWrites(acknowledged []change) error {
	for _, write := range acknowledged {
		if !slices.ContainsFunc(h, func(stored change) bool {
			return stored == write || write.revision == 0 && stored.kind == write.kind && stored.name == write.name
		}) {
			return fmt.Errorf("the acknowledged write %v is lost", write)
		}
	}
	return nil
}

// verifyEvents requires that a watcher received every change outside its gaps once and in order.
func (h history) verifyEvents(events []change, gaps []gap) error {
	want := slices.DeleteFunc(slices.Clone(h), func(stored change) bool {
		return slices.ContainsFunc(gaps, func(g gap) bool { return stored.revision > g.after && stored.revision <= g.through })
	})
	for index := range min(len(events), len(want)) {
		if events[index] != want[index] {
			return fmt.Errorf("event %d is %v, but the store has %v", index, events[index], want[index])
		}
	}
	if len(events) != len(want) {
		return fmt.Errorf("the watcher received %d events, but the store has %d", len(events), len(want))
	}
	return nil
}

// finalState returns the resource version of each object that exists after the last change.
func (h history) finalState() map[string]int64 {
	state := map[string]int64{}
	for _, stored := range h {
		if state[stored.name] = stored.revision; stored.kind == "DELETED" {
			delete(state, stored.name)
		}
	}
	return state
}

func TestKubernetesHistoryCheckerRejectsBadHistories(t *testing.T) {
	added, modified, deleted := change{"ADDED", "a", 2}, change{"MODIFIED", "a", 3}, change{"DELETED", "a", 5}
	stored := history{added, modified, deleted}
	Check(t, stored.verifyWrites([]change{added, {"DELETED", "a", 0}}))
	Check(t, stored.verifyEvents(stored, nil))
	Check(t, stored.verifyEvents([]change{added, deleted}, []gap{{2, 4}}))
	for name, err := range map[string]error{
		"lost update":          stored.verifyWrites([]change{{"MODIFIED", "a", 4}}),
		"lost deletion":        stored[:2].verifyWrites([]change{{"DELETED", "a", 0}}),
		"missed event":         stored.verifyEvents([]change{added, deleted}, nil),
		"missed last event":    stored.verifyEvents([]change{added, modified}, nil),
		"missed next to a gap": stored.verifyEvents([]change{added, deleted}, []gap{{3, 4}}),
		"duplicate event":      stored.verifyEvents([]change{added, modified, deleted, deleted}, nil),
		"reordered events":     stored.verifyEvents([]change{modified, added, deleted}, nil),
	} {
		if err == nil {
			t.Errorf("the checker accepted a history with a fault: %s", name)
		}
	}
}
