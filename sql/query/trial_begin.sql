-- Begins a question that may fail; `trial_end` ends it. It may run the application's functions, so it must not write.
savepoint trial;
set transaction read only
