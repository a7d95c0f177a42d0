-- Ends what `trial_begin` began, whether it failed or not.
rollback to savepoint trial;
release savepoint trial
