diesel::table! {
    orders (id) {
        id -> Int4,
        status -> Text,
    }
}
