package checks

import (
	"cmp"
	"fmt"
	"slices"
	"testing"

	. "quartet/testkit/expect"
)

// A hold is one client's tenure of a lock. Times are readings of a logical clock that all clients share.
type hold struct {
	session string
	// lockIndex and modifyIndex are the fencing tokens: the key's indexes while the session held it.
	lockIndex, modifyIndex uint64
	// The session certainly held the lock from the return of Lock until the start of its last
	// request that the cluster confirmed. After that, it may have lost the lock without knowing.
	from, until int64
	// increments are the values that the client wrote to the counter, with an acknowledgment.
	increments []int
	// unknown is the number of writes to the counter whose outcome is unknown.
	unknown int
}

// A lockHistory is all that the clients of one lock observed.
type lockHistory struct {
	holds []hold
	// counter is the final value of a counter that only the lock protects from lost updates.
	counter int
}

// verify requires mutual exclusion, fencing tokens that rise from holder to holder, and no lost update.
func (h lockHistory) verify() error {
	holds := slices.SortedFunc(slices.Values(h.holds), func(a, b hold) int { return cmp.Compare(a.from, b.from) })
	for index := 1; index < len(holds); index++ {
		earlier, later := holds[index-1], holds[index]
		switch {
		case earlier.until > later.from:
			return fmt.Errorf("two sessions held the lock at the same time: %+v and %+v", earlier, later)
		case later.lockIndex <= earlier.lockIndex:
			return fmt.Errorf("LockIndex did not rise from %+v to %+v", earlier, later)
		case later.modifyIndex <= earlier.modifyIndex:
			return fmt.Errorf("ModifyIndex did not rise from %+v to %+v", earlier, later)
		}
	}
	last, acknowledged, unknown := 0, 0, 0
	for _, tenure := range holds {
		for _, written := range tenure.increments {
			if written <= last {
				return fmt.Errorf("an update was lost: %+v wrote %d after %d was acknowledged", tenure, written, last)
			}
			last = written
		}
		acknowledged, unknown = acknowledged+len(tenure.increments), unknown+tenure.unknown
	}
	if h.counter < last {
		return fmt.Errorf("an update was lost: the counter is %d after %d was acknowledged", h.counter, last)
	}
	if h.counter > acknowledged+unknown {
		return fmt.Errorf("a rejected write was applied: the counter is %d after %d acknowledged and %d unknown writes",
			h.counter, acknowledged, unknown)
	}
	return nil
}

func TestLocksCheckerRejectsBadHistories(t *testing.T) {
	valid := func() lockHistory {
		return lockHistory{counter: 4, holds: []hold{
			{session: "b", lockIndex: 3, modifyIndex: 20, from: 5, until: 8, increments: []int{3, 4}},
			{session: "a", lockIndex: 1, modifyIndex: 10, from: 1, until: 4, increments: []int{1}, unknown: 1},
		}}
	}
	Check(t, valid().verify())
	for _, bad := range []struct {
		inject func(*lockHistory)
		report string
	}{
		{func(h *lockHistory) { h.holds[1].until = 6 }, "at the same time"},
		{func(h *lockHistory) { h.holds[1].until = 9 }, "at the same time"},
		{func(h *lockHistory) { h.holds[0].lockIndex = 1 }, "LockIndex"},
		{func(h *lockHistory) { h.holds[1].lockIndex = 4 }, "LockIndex"},
		{func(h *lockHistory) { h.holds[0].modifyIndex = 10 }, "ModifyIndex"},
		{func(h *lockHistory) { h.holds[0].increments[0] = 1 }, "update was lost"},
		{func(h *lockHistory) { h.counter = 3 }, "update was lost"},
		{func(h *lockHistory) { h.counter = 5 }, "rejected write was applied"},
	} {
		history := valid()
		bad.inject(&history)
		Contains(t, fmt.Sprint(history.verify()), bad.report)
	}
}
