//! The simulator's model of a suspended host, without which no run could show a lease that is on the wrong clock.

use std::future::pending;
use std::time::Duration;

use headwater_sim::{Process, awake_ms, elapsed, simulate, sleep_ms};
use tokio::sync::oneshot;
use tokio::time::{interval_at, sleep, timeout};

#[test]
fn a_suspension_stops_the_monotonic_clocks_and_every_timer() {
    simulate(1, async |_| {
        let (process, (sender, measured), second) = (Process::new(0), oneshot::channel(), Duration::from_secs(1));
        process.spawn(async move {
            let began = (tokio::time::Instant::now(), std::time::Instant::now());
            let mut ticks = interval_at(began.0 + second, second);
            tokio::select! {
                () = sleep(second) => {}
                _ = timeout(second, pending::<()>()) => {}
                _ = ticks.tick() => {}
            }
            sender.send([began.0.elapsed(), began.1.elapsed(), elapsed()].map(|time| time.as_secs())).unwrap();
        });
        sleep_ms(300).await;
        process.suspend();
        sleep_ms(5000).await;
        process.resume();
        assert_eq!(measured.await.unwrap(), [1, 1, 6]);
        assert_eq!(awake_ms() / 100, 10);
    });
}
